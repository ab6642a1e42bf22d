//! Counts the steps of work whose amount a client decides. The owner of a budget measures the memory.

use crate::JsonError;

/// Maximum steps of one budget: a few seconds. A step is about the visit of one value.
pub(crate) const MAX_STEPS: usize = 100_000_000;
/// Number of steps that take less than a millisecond.
const SHORT_STEPS: usize = 16_000;
/// Number of steps between two checks of the memory.
const CHECK_INTERVAL: usize = 256;
/// Number of bytes that are copied or compared in one step.
const BYTES_OF_STEP: usize = 64;

/// What work needs before it can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Another millisecond.
    Time,
    /// The memory that the work has now, and so many further bytes.
    Memory(usize),
}

#[derive(Default)]
pub struct Budget<'g> {
    /// Returns whether the work may continue. Without it, only the fixed limits apply.
    grant: Option<&'g mut dyn FnMut(Need) -> bool>,
    steps: usize,
}

impl<'g> Budget<'g> {
    pub fn new(grant: &'g mut dyn FnMut(Need) -> bool) -> Budget<'g> {
        Budget { grant: Some(grant), ..Budget::default() }
    }

    /// Continues earlier work, which has left so many steps. The fixed limit still applies.
    pub fn with_steps_left(self, steps: usize) -> Budget<'g> {
        Budget { steps: MAX_STEPS.saturating_sub(steps), ..self }
    }

    pub fn steps_left(&self) -> usize {
        MAX_STEPS.saturating_sub(self.steps)
    }

    /// Called before the work takes so many steps.
    pub fn spend(&mut self, steps: usize) -> Result<(), JsonError> {
        let before = self.steps;
        self.steps = before.saturating_add(steps);
        if self.steps > MAX_STEPS {
            return Err(JsonError::ManySteps);
        }
        if self.steps.saturating_sub(1) / SHORT_STEPS > before.saturating_sub(1) / SHORT_STEPS {
            self.request(Need::Time)?;
        }
        if before / CHECK_INTERVAL != self.steps / CHECK_INTERVAL {
            self.request(Need::Memory(0))?;
        }
        Ok(())
    }

    /// Called between the parts of work whose steps are spent already.
    pub(crate) fn pause(&mut self) -> Result<(), JsonError> {
        self.request(Need::Time)
    }

    /// Called before the work reads so many bytes.
    pub fn read(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.spend(1 + bytes / BYTES_OF_STEP)
    }

    /// Called before the work allocates and fills so many bytes at once.
    pub fn allocate(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.read(bytes)?;
        self.request(Need::Memory(bytes))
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
