//! The cache of scripts that clients can run by their SHA-1 digest.
//!
//! ```text
//!  added by EVAL          evicted to make room, oldest first, unless recently used
//!  added by SCRIPT LOAD   kept until SCRIPT FLUSH; the load fails if it exceeds the memory limit
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth_lua::Script;

/// Maximum number of scripts that are cached as a side effect of `EVAL`.
const MAX_EVALUATED: usize = 4096;
/// Memory charged for each cached script in addition to its text, in bytes.
const OVERHEAD: usize = 256;
/// Divisor that limits the scripts cached by `EVAL` to one sixteenth of `script-memory-limit`.
/// `LOADED_PART` is the corresponding divisor for scripts added by `SCRIPT LOAD`.
const EVALUATED_PART: usize = 16;
const LOADED_PART: usize = 4;

/// How a script entered the cache, which determines whether it can be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptOrigin {
    Evaluated,
    Loaded,
}

/// The error returned when scripts added by `SCRIPT LOAD` would exceed their memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptCacheFull;

#[derive(Debug)]
struct Cached {
    script: Arc<Script>,
    reason: ScriptOrigin,
    /// Whether the script has been used since it was last considered for eviction.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
pub struct ScriptCache {
    by_sha: BTreeMap<Box<[u8]>, Cached>,
    /// The digests of scripts cached by `EVAL`, oldest first. Some may since have been pinned by
    /// `SCRIPT LOAD`.
    evaluated: VecDeque<String>,
    evaluated_bytes: usize,
    loaded_bytes: usize,
}

fn memory(script: &Script) -> usize {
    script.body().len() + OVERHEAD
}

impl ScriptCache {
    /// Looks up a script by its digest and marks it as recently used.
    pub fn find(&self, sha: impl AsRef<[u8]>) -> Option<&Arc<Script>> {
        let found = self.by_sha.get(sha.as_ref())?;
        found.is_used.store(true, Ordering::Relaxed);
        Some(&found.script)
    }

    /// Returns whether a script is cached and will be retained for at least as long as `reason`
    /// requires.
    pub fn is_retained(&self, sha: &str, reason: ScriptOrigin) -> bool {
        let is_enough =
            |it: &Cached| reason == ScriptOrigin::Evaluated || it.reason == ScriptOrigin::Loaded;
        self.by_sha.get(sha.as_bytes()).is_some_and(is_enough)
    }

    /// Adds a script to the cache. `limit` is the value of `script-memory-limit`.
    ///
    /// # Errors
    /// Fails if the scripts added by `SCRIPT LOAD` would use too much memory.
    pub fn add(
        &mut self,
        script: &Arc<Script>,
        reason: ScriptOrigin,
        limit: usize,
    ) -> Result<(), ScriptCacheFull> {
        let sha = script.sha();
        let bytes = memory(script);
        if self.is_retained(sha, reason) {
            return Ok(());
        }
        match reason {
            ScriptOrigin::Evaluated => {
                self.make_room(bytes, limit / EVALUATED_PART);
                self.evaluated_bytes += bytes;
                self.evaluated.push_back(sha.to_owned());
            }
            ScriptOrigin::Loaded if self.loaded_bytes + bytes > limit / LOADED_PART => {
                return Err(ScriptCacheFull);
            }
            ScriptOrigin::Loaded => self.loaded_bytes += bytes,
        }
        let is_used = AtomicBool::new(false);
        let cached = Cached { script: Arc::clone(script), reason, is_used };
        if self.by_sha.insert(sha.as_bytes().into(), cached).is_some() {
            // The script was already cached by `EVAL`. From now on, it counts towards the memory of
            // the scripts added by `SCRIPT LOAD` instead.
            self.evaluated_bytes -= bytes;
        }
        Ok(())
    }

    /// Evicts scripts cached by `EVAL` until there is room for a new script of the given size, or
    /// until none are left.
    fn make_room(&mut self, bytes: usize, limit: usize) {
        while self.evaluated.len() >= MAX_EVALUATED
            || (self.evaluated_bytes + bytes > limit && !self.evaluated.is_empty())
        {
            self.remove_oldest();
        }
    }

    /// Evicts the oldest `EVAL` script, or gives it a second chance if it was used recently.
    fn remove_oldest(&mut self) {
        let Some(sha) = self.evaluated.pop_front() else { return };
        match self.by_sha.get(sha.as_bytes()).filter(|it| it.reason == ScriptOrigin::Evaluated) {
            Some(cached) if cached.is_used.swap(false, Ordering::Relaxed) => {
                self.evaluated.push_back(sha);
            }
            Some(cached) => {
                self.evaluated_bytes -= memory(&cached.script);
                self.by_sha.remove(sha.as_bytes());
            }
            None => {}
        }
    }

    pub fn len(&self) -> usize {
        self.by_sha.len()
    }

    /// Returns the memory used by the cached scripts, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.evaluated_bytes + self.loaded_bytes
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_testkit::quick_or_full;

    use super::*;

    fn script(number: usize) -> Arc<Script> {
        Arc::new(Script::new(format!("return {number}").as_bytes()).unwrap())
    }

    #[test]
    fn unused_eval_scripts_are_evicted() {
        let mut cache = ScriptCache::default();
        let used = script(0);
        let loaded = script(1);
        cache.add(&used, ScriptOrigin::Evaluated, 256 << 20).unwrap();
        cache.add(&loaded, ScriptOrigin::Evaluated, 256 << 20).unwrap();
        cache.add(&loaded, ScriptOrigin::Loaded, 256 << 20).unwrap();
        for number in 2..quick_or_full(3 * MAX_EVALUATED, 150_000) {
            cache.add(&script(number), ScriptOrigin::Evaluated, 256 << 20).unwrap();
            assert!(number % 1000 != 0 || cache.find(used.sha()).is_some());
        }
        assert!(cache.find(used.sha()).is_some() && cache.find(loaded.sha()).is_some());
        assert_eq!(cache.len(), MAX_EVALUATED + 1);
        let memory: usize = cache.by_sha.values().map(|it| memory(&it.script)).sum();
        assert_eq!(cache.memory_usage(), memory);
    }

    #[test]
    fn long_scripts_are_limited_by_their_memory() {
        let long = |number: usize| {
            let text = format!("return {number} --{}", "x".repeat(64 << 10));
            Arc::new(Script::new(text.as_bytes()).unwrap())
        };
        let mut cache = ScriptCache::default();
        let limit = 2 << 20;
        for number in 0..20 {
            cache.add(&long(number), ScriptOrigin::Evaluated, limit).unwrap();
        }
        assert!(cache.memory_usage() <= 128 << 10);
        let loaded =
            (0..20).filter(|it| cache.add(&long(*it), ScriptOrigin::Loaded, limit).is_ok());
        assert_eq!(loaded.count(), 7);
    }
}
