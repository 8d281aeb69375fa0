//! The state machine's in-memory tables: leases, sessions, users, settings and the application.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use d_engine_core::{Direction, Error, KvView, Reader, Result, WriteBatch};

use crate::access::Access;
use crate::format::installed::{Installed, Parts};
use crate::format::layout::{APP_KEY, BY_REVISION_KEY, Place, SETTINGS_KEY, StoreRange, advertised_key, is_table_key};
use crate::leases::table::Leases;
use crate::sessions::Sessions;
use crate::store::scan::Scan;

/// How many sessions there may be until a command says otherwise. A rule of the replicated state.
const SESSION_LIMIT: u32 = 10_000;
const SUBJECT: &str = "settings of the key-value state machine";
const VERSION: u8 = 1;
/// With history. Builds that do not know it do not read the state.
const WITH_HISTORY: u8 = 2;
/// The state was restored. Older builds would give its sessions other ids, so they must not read it.
const WITH_JUMP: u8 = 3;

/// The jump of the revision that follows a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Jump {
    Awaited,
    /// This revision and all earlier ones belong to other clusters.
    To(u64),
}

/// History that is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kept {
    /// For how long, in milliseconds; 0: until it is compacted.
    pub(crate) keep_ms: u64,
    /// The changes of later revisions are kept. So this one is the first that can be read.
    pub(crate) compacted: u64,
}

impl Kept {
    /// The first revision that can be read. 0 is none: it stands for the present.
    pub(crate) fn first_revision(&self) -> u64 {
        self.compacted.max(1)
    }
}

/// What commands have set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    /// How many sessions there may be.
    pub(crate) session_limit: u32,
    /// Where the choice of an id for a lease begins.
    pub(crate) next_lease: u64,
    /// `None`: no history is kept.
    pub(crate) history: Option<Kept>,
    /// `None`: the state was never restored with a jump.
    pub(crate) jump: Option<Jump>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { session_limit: SESSION_LIMIT, next_lease: 1, history: None, jump: None }
    }
}

impl Settings {
    /// The revision after the last jump, or 0.
    pub(crate) fn jumped_to(&self) -> u64 {
        match self.jump {
            Some(Jump::To(revision)) => revision,
            Some(Jump::Awaited) | None => 0,
        }
    }

    pub(crate) fn awaits_jump(&self) -> bool {
        self.jump == Some(Jump::Awaited)
    }

    /// `version u8 = 1 | limit of sessions u32 | next lease u64`, little-endian. With history the version is 2, and `keep u64 |
    /// compacted u64` follow. In version 3, the revision after the jump (`u64`, all ones while it is awaited) precedes these two, which
    /// are optional.
    fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + 4 + 8 + 3 * 8);
        out.put_u8(match (self.jump, self.history) {
            (Some(_), _) => WITH_JUMP,
            (None, Some(_)) => WITH_HISTORY,
            (None, None) => VERSION,
        });
        out.put_u32_le(self.session_limit);
        out.put_u64_le(self.next_lease);
        match self.jump {
            Some(Jump::Awaited) => out.put_u64_le(u64::MAX),
            Some(Jump::To(revision)) => out.put_u64_le(revision),
            None => {}
        }
        if let Some(Kept { keep_ms, compacted }) = self.history {
            out.put_u64_le(keep_ms);
            out.put_u64_le(compacted);
        }
        out.freeze()
    }

    /// What a point in time of the store says.
    pub(crate) fn load(view: &dyn KvView) -> Result<Self> {
        view.get(SETTINGS_KEY)?.map_or_else(|| Ok(Self::default()), |bytes| Self::decode(&bytes))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader::new(bytes, SUBJECT);
        let version = reader.u8()?;
        if !(VERSION..=WITH_JUMP).contains(&version) {
            return Err(Error::unsupported(format!(
                "format version {version} of the stored {SUBJECT}; this build supports versions {VERSION} to {WITH_JUMP}"
            )));
        }
        let mut settings = Self { session_limit: reader.u32()?, next_lease: reader.u64()?, ..Self::default() };
        if version == WITH_JUMP {
            settings.jump = Some(match reader.u64()? {
                u64::MAX => Jump::Awaited,
                revision => Jump::To(revision),
            });
        }
        if version == WITH_HISTORY || version == WITH_JUMP && !reader.rest().is_empty() {
            settings.history = Some(Kept { keep_ms: reader.u64()?, compacted: reader.u64()? });
        }
        reader.finish()?;
        Ok(settings)
    }
}

/// Changed while a chunk is evaluated; true again only once its batch is written, else it must be loaded again.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
    pub(crate) access: Access,
    /// The URLs that the present chunk records, by member.
    pub(crate) advertised: BTreeMap<u64, Bytes>,
    pub(crate) app: Option<Installed>,
    /// Whether the present chunk may have changed `app`.
    pub(crate) is_app_changed: bool,
    pub(crate) app_parts: Parts,
    pub(crate) settings: Settings,
    /// Whether the store has [`BY_REVISION_KEY`].
    pub(crate) has_history_by_revision: bool,
    /// What the store holds.
    stored: Settings,
}

impl Tables {
    /// The tables as the store holds them at one point in time.
    ///
    /// # Errors
    /// `Corrupt`, `Unsupported` for what a newer version wrote, and what the store says.
    pub(crate) fn load(view: &dyn KvView) -> Result<Self> {
        let mut tables = Self::default();
        let mut scan = Scan::new(view, StoreRange::internal(), Direction::Forward, usize::MAX);
        while let Some((key, value)) = scan.next_pair()? {
            tables.has_history_by_revision |= key == BY_REVISION_KEY;
            if is_table_key(&key) {
                tables.take_in(&key, &value)?;
            }
        }
        tables.loaded()?;
        Ok(tables)
    }

    /// Takes in what the store holds under `key`, which is no user's; ascending.
    pub(crate) fn take_in(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match Place::of(key) {
            Some(Place::Leased { lease, .. }) => self.leases.load_key(lease),
            Some(Place::Lease(id)) => self.leases.load(id, value)?,
            Some(Place::Result { session, sequence }) => self.sessions.load_result(session, sequence, value.len()),
            Some(Place::Session(id)) => self.sessions.load(id, value)?,
            Some(Place::Access) => self.access.load(value)?,
            Some(Place::AccessUser(name)) => self.access.load_user(name, value)?,
            Some(Place::AccessRole(name)) => self.access.load_role(name, value)?,
            Some(Place::Advertised(_)) => {}
            Some(Place::App) => self.app = Some(Installed::decode(value)?),
            Some(Place::AppPart) => self.app_parts.load(value),
            Some(Place::Settings) => {
                self.settings = Settings::decode(value)?;
                self.stored = self.settings;
            }
            Some(Place::User | Place::Version | Place::Revision(_)) | None => {
                let key = key.escape_ascii();
                return Err(Error::unsupported(format!(
                    "unknown key {key} in the store (written by a newer version of d-engine)"
                )));
            }
        }
        Ok(())
    }

    /// That everything belongs to something, once all has been taken in.
    pub(crate) fn loaded(&self) -> Result<()> {
        self.leases.loaded()?;
        self.sessions.loaded()
    }

    /// Adds what has changed to the chunk's batch.
    pub(crate) fn write(&mut self, batch: &mut WriteBatch) {
        self.leases.write(batch);
        self.sessions.write(batch);
        self.access.write(batch);
        self.app_parts.write(batch);
        while let Some((node, urls)) = self.advertised.pop_first() {
            batch.put(advertised_key(node), urls);
        }
        if let Some(app) = &self.app
            && std::mem::take(&mut self.is_app_changed)
        {
            batch.put(Bytes::from_static(APP_KEY), app.encode());
        }
        if self.settings != self.stored {
            // Equal states have equal records, whether they were chunks ago or never anything else.
            match self.settings == Settings::default() {
                true => batch.delete(Bytes::from_static(SETTINGS_KEY)),
                false => batch.put(Bytes::from_static(SETTINGS_KEY), self.settings.encode()),
            }
            self.stored = self.settings;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_every_version_stay_readable() {
        let golden = [1, 5, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0];
        let mut settings = Settings { session_limit: 5, next_lease: 6, history: None, jump: None };
        assert_eq!(settings.encode(), golden[..]);
        assert_eq!(Settings::decode(&golden).unwrap(), settings);
        assert!(matches!(Settings::decode(&golden[..12]), Err(Error::Corrupt { .. })));
        assert!(matches!(Settings::decode(&[4]), Err(Error::Unsupported { .. })));
        settings.history = Some(Kept { keep_ms: 7, compacted: 8 });
        let golden = [&[2, 5, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7][..], &[0; 7], &[8], &[0; 7]].concat();
        assert_eq!(settings.encode(), golden);
        assert_eq!(Settings::decode(&golden).unwrap(), settings);
        for (jump, number) in [(Jump::To(9), 9u64), (Jump::Awaited, u64::MAX)] {
            for (history, rest) in [(settings.history, &golden[13..]), (None, &[][..])] {
                let settings = Settings { jump: Some(jump), history, ..settings };
                let golden = [&[3][..], &golden[1..13], &number.to_le_bytes(), rest].concat();
                assert_eq!(settings.encode(), golden);
                assert_eq!(Settings::decode(&golden).unwrap(), settings);
            }
        }
    }
}
