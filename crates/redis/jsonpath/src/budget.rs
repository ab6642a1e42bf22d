//! Limits the CPU time of JSON operations, whose cost depends on a path and a document that the
//! client chooses.
//!
//! Work is counted in steps. A budget does not measure memory itself: it asks its owner, through a
//! callback, whether the work may continue.

use crate::JsonError;

/// Maximum number of steps in a budget, which amounts to a few seconds of work. Visiting one value
/// costs about one step.
pub(crate) const MAX_STEPS: usize = 100_000_000;
/// Number of steps between requests for more time. This many steps take less than a millisecond.
const STEPS_PER_TIME_SLICE: usize = 16_000;
/// Number of steps between checks of memory usage.
const CHECK_INTERVAL: usize = 256;
/// Number of bytes that are copied or compared in one step.
const BYTES_PER_STEP: usize = 64;

/// A resource that an operation requests from the owner of its budget before it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetRequest {
    /// The operation asks for one more millisecond of CPU time.
    Time,
    /// A request for this many bytes of memory, in addition to what the operation already uses.
    Memory(usize),
}

#[derive(Default)]
pub struct WorkBudget<'g> {
    /// Callback that decides whether the operation may continue. If `None`, only the fixed limits
    /// apply.
    grant: Option<&'g mut dyn FnMut(BudgetRequest) -> bool>,
    steps: usize,
}

impl<'g> WorkBudget<'g> {
    pub fn new(grant: &'g mut dyn FnMut(BudgetRequest) -> bool) -> WorkBudget<'g> {
        WorkBudget { grant: Some(grant), ..WorkBudget::default() }
    }

    /// Sets the number of remaining steps, in order to continue from an earlier budget. The result
    /// is capped at the fixed limit.
    pub fn with_remaining_steps(self, steps: usize) -> WorkBudget<'g> {
        WorkBudget { steps: MAX_STEPS.saturating_sub(steps), ..self }
    }

    pub fn remaining_steps(&self) -> usize {
        MAX_STEPS.saturating_sub(self.steps)
    }

    /// Charges `steps` to the budget. Call this before doing the work.
    pub fn charge_steps(&mut self, steps: usize) -> Result<(), JsonError> {
        let before = self.steps;
        self.steps = before.saturating_add(steps);
        if self.steps > MAX_STEPS {
            return Err(JsonError::ManySteps);
        }
        if self.steps.saturating_sub(1) / STEPS_PER_TIME_SLICE
            > before.saturating_sub(1) / STEPS_PER_TIME_SLICE
        {
            self.request(BudgetRequest::Time)?;
        }
        if before / CHECK_INTERVAL != self.steps / CHECK_INTERVAL {
            self.request(BudgetRequest::Memory(0))?;
        }
        Ok(())
    }

    /// Calls the budget's callback so that it can interrupt a long operation whose steps were
    /// charged in advance.
    pub(crate) fn check_interrupt(&mut self) -> Result<(), JsonError> {
        self.request(BudgetRequest::Time)
    }

    /// Charges the budget for reading `bytes` bytes. Call this before reading them.
    pub fn charge_read(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.charge_steps(1 + bytes / BYTES_PER_STEP)
    }

    /// Charges the budget for allocating and filling a block of `bytes` bytes. Call this before
    /// allocating it.
    pub fn charge_allocation(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.charge_read(bytes)?;
        self.request(BudgetRequest::Memory(bytes))
    }

    /// Reserves capacity for `additional` more items, charging any allocation to the budget.
    pub(crate) fn reserve<T>(
        &mut self,
        items: &mut Vec<T>,
        additional: usize,
    ) -> Result<(), JsonError> {
        if items.capacity() - items.len() < additional {
            let capacity = (items.len() + additional).max(2 * items.capacity());
            self.charge_allocation((capacity - items.capacity()) * size_of::<T>())?;
            items.reserve_exact(capacity - items.len());
        }
        Ok(())
    }

    fn request(&mut self, need: BudgetRequest) -> Result<(), JsonError> {
        let is_granted = self.grant.as_mut().is_none_or(|grant| grant(need));
        is_granted.then_some(()).ok_or(JsonError::Refused)
    }
}
