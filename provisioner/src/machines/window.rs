//! The admission window and the discovery window: how long one is open does not depend on what happens to the wall clock.

use super::error::MachineError;
use crate::api::admission::{WINDOW_MINUTES, WindowRow};
use crate::context::{Now, OperatorId};
use crate::store::rows::WINDOW;
use crate::store::{Read, Store, StoreError, Tx, events};

#[derive(Debug)]
pub struct Window {
    /// Of its row in the store.
    key: &'static str,
    name: &'static str,
    /// When the window in the store ends, on the monotonic clock.
    ends_ms: Option<u64>,
}

impl Window {
    pub fn admission() -> Self {
        Self { key: "window", name: "admission window", ends_ms: None }
    }

    pub fn discovery() -> Self {
        Self { key: "discovery", name: "discovery window", ends_ms: None }
    }

    pub fn open(
        &mut self,
        store: &Store,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, MachineError> {
        if !WINDOW_MINUTES.contains(&minutes) {
            return Err(MachineError::WindowLength);
        }
        let window = WindowRow {
            opened_unix_ms: now.unix_ms,
            until_unix_ms: now.unix_ms + minutes * 60_000,
            by: by.key,
            taken: Vec::new(),
        };
        store.write(|tx| -> Result<(), StoreError> {
            tx.put(WINDOW, self.key, &window)?;
            let what = format!("{} opened for {minutes} min", self.name);
            events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by.key))
        })?;
        self.ends_ms = Some(now.mono_ms + minutes * 60_000);
        Ok(window)
    }

    pub fn close(&mut self, store: &Store, now: Now, by: OperatorId) -> Result<(), MachineError> {
        store.write(|tx| self.expire(tx, now))?;
        store.write(|tx| {
            // This also closes a window whose end is unknown because the clock is not synchronised yet.
            tx.get(WINDOW, self.key)?.ok_or(MachineError::NoWindow)?;
            tx.delete(WINDOW, self.key)?;
            Ok(events::note(tx, now.unix_ms, events::CLUSTER, format!("{} closed", self.name), Some(by.key))?)
        })
    }

    /// Deletes a window that is over, so that no change of the clock can open it again.
    pub fn expire(&mut self, tx: &mut Tx, now: Now) -> Result<(), StoreError> {
        let Some(window) = tx.get(WINDOW, self.key)? else { return Ok(()) };
        // If it was opened before this process started, only a clock that is right tells how much of it is left.
        if self.ends_ms.is_none() && now.clock {
            self.ends_ms = Some(now.mono_ms + window.until_unix_ms.saturating_sub(now.unix_ms));
        }
        if self.ends_ms.is_some_and(|ends_ms| now.mono_ms >= ends_ms) {
            tx.delete(WINDOW, self.key)?;
            events::note(tx, now.unix_ms, events::CLUSTER, format!("{} expired", self.name), None)?;
        }
        Ok(())
    }

    /// Whether it is open, or may turn out to be once the clock is synchronised.
    pub fn is_saved(&self, view: &impl Read) -> Result<bool, StoreError> {
        Ok(view.get(WINDOW, self.key)?.is_some())
    }

    /// The window, if it is open now.
    pub fn current(&self, view: &impl Read, now: Now) -> Result<Option<WindowRow>, StoreError> {
        let is_open = self.ends_ms.is_some_and(|ends_ms| now.mono_ms < ends_ms);
        Ok(view.get(WINDOW, self.key)?.filter(|_| is_open))
    }
}
