//! The admission window: how long it is open does not depend on what happens to the wall clock.

use crate::core::operator::{OperatorError, OperatorId};
use crate::core::{Core, CoreError, Now};
use crate::store::events;
use crate::store::rows::{WINDOW, WindowRow};
use crate::store::{Read, StoreError};

impl Core {
    pub fn open_window(
        &mut self,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, OperatorError> {
        if !(1..=24 * 60).contains(&minutes) {
            return Err(OperatorError::WindowLength);
        }
        let window = WindowRow {
            opened_unix_ms: now.unix_ms,
            until_unix_ms: now.unix_ms + minutes * 60_000,
            by: by.key,
            taken: Vec::new(),
        };
        self.store.write(|tx| -> Result<(), StoreError> {
            tx.put(WINDOW, "window", &window)?;
            let what = format!("admission window opened for {minutes} min");
            events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by.key))
        })?;
        self.window_ends_ms = Some(now.mono_ms + minutes * 60_000);
        Ok(window)
    }

    pub fn close_window(&mut self, now: Now, by: OperatorId) -> Result<(), OperatorError> {
        self.window(now)?;
        // One that no clock can judge yet is closed, too.
        if self.store.view()?.get(WINDOW, "window")?.is_none() {
            return Err(OperatorError::NoWindow);
        }
        self.end_window(now, "admission window closed", Some(by))?;
        Ok(())
    }

    /// The window, if it is open now. One that is over is deleted, so that no clock can open it again.
    pub(in crate::core) fn window(&mut self, now: Now) -> Result<Option<WindowRow>, CoreError> {
        let Some(window) = self.store.view()?.get(WINDOW, "window")? else { return Ok(None) };
        let ends_ms = match self.window_ends_ms {
            Some(ends_ms) => ends_ms,
            // It was opened before this process started: only a clock that is right tells how much of it is left.
            None if now.clock => now.mono_ms + window.until_unix_ms.saturating_sub(now.unix_ms),
            None => return Ok(None),
        };
        self.window_ends_ms = Some(ends_ms);
        if now.mono_ms < ends_ms {
            return Ok(Some(window));
        }
        self.end_window(now, "admission window is over", None)?;
        Ok(None)
    }

    /// As [`Self::window`] last found it.
    pub(in crate::core) fn window_is_open(&self, now: Now) -> bool {
        self.window_ends_ms.is_some_and(|ends_ms| now.mono_ms < ends_ms)
    }

    fn end_window(&mut self, now: Now, what: &str, by: Option<OperatorId>) -> Result<(), StoreError> {
        self.store.write(|tx| {
            tx.delete(WINDOW, "window")?;
            events::note(tx, now.unix_ms, events::CLUSTER, what, by.map(|person| person.key))
        })?;
        self.window_ends_ms = None;
        Ok(())
    }
}
