//! Parses strace's output into a process's system calls and their arguments, in order.

use std::collections::HashMap;

/// The calls by which a process changes files and moves about in them, and the one by which it speaks to its parent. Not
/// every architecture has all of them, which the question marks allow.
pub(crate) const CALLS: &str = "?open,openat,?openat2,?creat,dup,?dup2,dup3,fcntl,read,readv,lseek,write,writev,pwrite64,pwritev,\
                                ?pwritev2,truncate,ftruncate,fallocate,fsync,fdatasync,sync,syncfs,?rename,?renameat,renameat2,\
                                ?link,linkat,?unlink,unlinkat,?rmdir,?mkdir,mkdirat,mmap,copy_file_range,sendfile,\
                                ?io_uring_enter,io_submit";

/// How many bytes of each write are shown. A longer one cannot be repeated.
pub(crate) const BYTES_SHOWN: usize = 4 << 20;

/// A system call that has succeeded.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) name: &'a str,
    pub(crate) arguments: Vec<&'a str>,
    pub(crate) result: i64,
    /// The file behind the descriptor that the call has returned.
    pub(crate) opened: Option<&'a str>,
    /// The line on which it began: others may have ended before this one did.
    pub(crate) began: usize,
    /// The line on which it ended.
    pub(crate) ended: usize,
}

/// The text of each call, with the lines on which it began and ended, in the order of their ends.
pub(crate) fn lines(trace: &str) -> Vec<(usize, usize, String)> {
    let mut begun: HashMap<&str, (usize, &str)> = HashMap::new();
    let mut calls = Vec::new();
    for (number, line) in trace.lines().enumerate() {
        let Some((process, text)) = line.split_once(' ') else { continue };
        let text = text.trim_start();
        if let Some(start) = text.strip_suffix(" <unfinished ...>") {
            begun.insert(process, (number, start));
        } else if let Some(rest) = text.strip_prefix("<... ") {
            let Some((_, end)) = rest.split_once(" resumed>") else { continue };
            let Some((began, start)) = begun.remove(process) else { continue };
            calls.push((began, number, format!("{start}{end}")));
        } else {
            calls.push((number, number, text.to_owned()));
        }
    }
    calls
}

/// Reads one call; `None` for one that failed, and for signals and the like.
pub(crate) fn call((began, ended, text): &(usize, usize, String)) -> Option<Call<'_>> {
    let (name, rest) = text.split_once('(')?;
    let (arguments, result) = rest.rsplit_once(" = ")?;
    let arguments = arguments.trim_end().strip_suffix(')')?;
    let digits = result.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(result.len());
    // Failures begin with a minus, addresses with 0x.
    let result_number = result[..digits].parse().ok()?;
    let opened = result[digits..].strip_prefix('<').and_then(|path| path.split_once('>')).map(|(path, _)| path);
    Some(Call { name, arguments: split(arguments), result: result_number, opened, began: *began, ended: *ended })
}

/// The arguments, apart.
fn split(arguments: &str) -> Vec<&str> {
    let (mut parts, mut from, mut depth) = (Vec::new(), 0, 0);
    let (mut is_text, mut is_escaped) = (false, false);
    for (at, byte) in arguments.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_text = !is_text,
            _ if is_text => {}
            b'[' | b'{' | b'<' => depth += 1,
            b']' | b'}' | b'>' => depth -= 1,
            b',' if depth == 0 => {
                parts.push(arguments[from..at].trim());
                from = at + 1;
            }
            _ => {}
        }
    }
    parts.push(arguments[from..].trim());
    parts
}

/// A descriptor as strace shows it, `7</place/records>`: its number and its file.
pub(crate) fn descriptor(argument: &str) -> Option<(i64, &str)> {
    let (number, file) = argument.split_once('<')?;
    Some((number.parse().unwrap_or(-1), file.strip_suffix('>')?))
}

/// The bytes of all texts in an argument, one after the other; `None` if strace has left some out.
pub(crate) fn bytes(argument: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(argument.len() / 2);
    let mut rest = argument.as_bytes();
    while let Some(start) = rest.iter().position(|byte| *byte == b'"') {
        rest = unescape(&rest[start + 1..], &mut bytes)?;
        if rest.starts_with(b"...") {
            return None;
        }
    }
    Some(bytes)
}

/// Adds the bytes of a text up to its closing quote; what follows that.
fn unescape<'a>(mut rest: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        match rest {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', b'0'..=b'7', ..] => {
                let digits = rest[1..].iter().take(3).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
                let number = rest[1..=digits].iter().fold(0u32, |sum, digit| sum * 8 + u32::from(digit - b'0'));
                bytes.push(number as u8);
                rest = &rest[digits + 1..];
            }
            [b'\\', letter, tail @ ..] => {
                bytes.push(match letter {
                    b'n' => b'\n',
                    b't' => b'\t',
                    b'r' => b'\r',
                    b'v' => 11,
                    b'f' => 12,
                    other => *other,
                });
                rest = tail;
            }
            [byte, tail @ ..] => {
                bytes.push(*byte);
                rest = tail;
            }
            [] => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = r#"7  openat(AT_FDCWD</x>, "/x/a,b", O_RDWR|O_CREAT, 0666) = 3</x/a,b>
7  pwrite64(3</x/a,b>, "one\0\1772\",)", 9, 4 <unfinished ...>
8  fdatasync(4</x/c> <unfinished ...>
7  <... pwrite64 resumed>) = 9
8  <... fdatasync resumed>)    = 0
7  writev(1<pipe:[5]>, [{iov_base="\n\2", iov_len=2}, {iov_base="end", iov_len=3}], 2) = 5
7  unlink("/x/gone") = -1 ENOENT (No such file or directory)
7  pwrite64(3</x/a,b>, "lon"..., 900, 0) = 900
"#;

    #[test]
    fn calls_are_read_in_the_order_of_their_ends() {
        let lines = lines(TRACE);
        let calls: Vec<Call<'_>> = lines.iter().filter_map(call).collect();
        let names: Vec<&str> = calls.iter().map(|call| call.name).collect();
        assert_eq!(names, ["openat", "pwrite64", "fdatasync", "writev", "pwrite64"]);
        assert_eq!(calls[0].opened, Some("/x/a,b"));
        assert_eq!(descriptor(calls[1].arguments[0]), Some((3, "/x/a,b")));
        assert_eq!(bytes(calls[1].arguments[1]).unwrap(), b"one\0\x7f2\",)");
        assert_eq!((calls[1].arguments[3], calls[1].result), ("4", 9));
        assert_eq!((calls[2].began, calls[2].ended), (2, 4));
        assert_eq!(bytes(calls[3].arguments[1]).unwrap(), b"\n\x02end");
        assert_eq!(bytes(calls[4].arguments[1]), None);
    }
}
