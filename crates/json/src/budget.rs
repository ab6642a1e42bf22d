//! Counts the time and the memory of work whose amount a client decides.

use crate::JsonError;

/// Maximum steps of one budget: a few seconds. A step is about the visit of one value.
pub(crate) const MAX_STEPS: usize = 100_000_000;
/// Number of steps that take less than a millisecond.
const SHORT_STEPS: usize = 16_000;
/// Number of bytes that are copied or compared in one step.
const BYTES_OF_STEP: usize = 64;

/// What work needs before it can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Another millisecond.
    Time,
    /// So many further bytes.
    Memory(usize),
}

#[derive(Default)]
pub struct Budget<'g> {
    /// Returns whether the work may continue. Without it, only the fixed limits apply.
    grant: Option<&'g mut dyn FnMut(Need) -> bool>,
    steps: usize,
    used_memory: usize,
    granted_memory: usize,
}

impl<'g> Budget<'g> {
    pub fn new(grant: &'g mut dyn FnMut(Need) -> bool) -> Budget<'g> {
        Budget { grant: Some(grant), ..Budget::default() }
    }

    /// A budget that ends after so many steps, or after the fixed limit.
    pub fn of_steps(steps: usize) -> Budget<'g> {
        Budget { steps: MAX_STEPS.saturating_sub(steps), ..Budget::default() }
    }

    /// Called before the work takes so many steps.
    pub fn spend(&mut self, steps: usize) -> Result<(), JsonError> {
        let before = self.steps;
        self.steps = before.saturating_add(steps);
        match self.steps {
            ..=SHORT_STEPS => Ok(()),
            now if now > MAX_STEPS => Err(JsonError::ManySteps),
            now if (now - 1) / SHORT_STEPS > before.saturating_sub(1) / SHORT_STEPS => {
                self.request(Need::Time)
            }
            _ => Ok(()),
        }
    }

    /// Called between the parts of work whose steps are spent already.
    pub(crate) fn pause(&mut self) -> Result<(), JsonError> {
        self.request(Need::Time)
    }

    /// Called before the work reads so many bytes.
    pub fn read(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.spend(1 + bytes / BYTES_OF_STEP)
    }

    /// Called before the work allocates and fills so many bytes.
    pub fn allocate(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.read(bytes)?;
        self.used_memory += bytes;
        if self.used_memory > self.granted_memory {
            self.request(Need::Memory(self.used_memory - self.granted_memory))?;
            self.granted_memory = self.used_memory;
        }
        Ok(())
    }

    /// Runs `work`, which frees all that it allocates. Later work can use that memory again.
    pub fn with_temporary_memory<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.used_memory;
        let result = work(self);
        self.used_memory = before;
        result
    }

    /// Makes room for `more` items.
    pub(crate) fn reserve<T>(&mut self, items: &mut Vec<T>, more: usize) -> Result<(), JsonError> {
        if items.capacity() - items.len() < more {
            let capacity = (items.len() + more).max(2 * items.capacity());
            self.allocate((capacity - items.capacity()) * size_of::<T>())?;
            items.reserve_exact(capacity - items.len());
        }
        Ok(())
    }

    fn request(&mut self, need: Need) -> Result<(), JsonError> {
        let is_granted = self.grant.as_mut().is_none_or(|grant| grant(need));
        is_granted.then_some(()).ok_or(JsonError::Refused)
    }
}
