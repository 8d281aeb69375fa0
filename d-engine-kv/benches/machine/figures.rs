//! Prints one line per figure, with the measured value and its target.

/// What a figure has to be.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    None,
    AtLeast(f64),
    Below(f64),
}

/// The parts of the benchmark that the command line selects.
pub(crate) struct Selection {
    /// Parts of names; one of them must be in the name of what is measured.
    filters: Vec<String>,
    /// Cargo has asked for measuring, and not for a test or a list.
    measures: bool,
}

impl Selection {
    /// Reads the command line as criterion does.
    pub(crate) fn from_args() -> Self {
        const WITHOUT_VALUE: &[&str] = &["--bench", "--noplot", "--quick", "--quiet", "--verbose", "--exact"];
        const NOTHING_MEASURED: &[&str] = &["--test", "--list", "--profile-time"];
        let (mut filters, mut measures) = (Vec::new(), false);
        let mut arguments = std::env::args().skip(1);
        while let Some(argument) = arguments.next() {
            measures = (measures || argument == "--bench") && !NOTHING_MEASURED.contains(&argument.as_str());
            if !argument.starts_with('-') {
                filters.push(argument);
            } else if !WITHOUT_VALUE.contains(&argument.as_str()) && !argument.contains('=') {
                arguments.next();
            }
        }
        Self { filters, measures }
    }

    /// Whether a part is to be measured.
    pub(crate) fn wants(&self, part: &str) -> bool {
        self.measures && (self.filters.is_empty() || self.filters.iter().any(|filter| part.contains(filter.as_str())))
    }
}

/// Prints one figure, and whether it meets its target.
pub(crate) fn report(what: &str, value: f64, unit: &str, target: Target) {
    let verdict = |met| if met { "yes" } else { "NO" };
    let target = match target {
        Target::None => String::new(),
        Target::AtLeast(least) => format!("   at least {least} {unit}: {}", verdict(value >= least)),
        Target::Below(most) => format!("   below {most} {unit}: {}", verdict(value < most)),
    };
    println!("{what:<64} {value:>12.3} {unit}{target}");
}

/// The one in the middle.
pub(crate) fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}
