//! The faults of the simulated store.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SimulatedStoreFault {
    /// Status 503; the request has no effect.
    SlowDown,
    /// Status 500, after which the outcome is unknown to the caller; the request has no effect.
    InternalError,
    /// The request never returns and has no effect.
    Hang,
    /// The PUT takes effect, but the response is lost.
    LostResponse,
    /// The response is lost, and the PUT takes effect up to 40 seconds later.
    DelayedPut,
    /// The PUT takes effect, but the response is 412, as after a repeated request.
    PutRejectedAfterEffect,
    /// The PUT succeeds, and is repeated up to 40 seconds later. The object may have been deleted by then.
    RepeatedPut,
    /// A GET takes seconds.
    SlowGet,
    /// A listing omits a third of the objects, and returns others twice.
    IncompleteList,
    /// Status 503 for one page of a listing.
    FailedList,
    /// A DELETE fails for half of its keys.
    FailedDelete,
    /// The outcome of a DELETE is unknown, and it takes effect up to 40 seconds later.
    DelayedDelete,
    /// A DELETE takes effect at once, and again up to 40 seconds later.
    RepeatedDelete,
    /// A DELETE succeeds without an effect.
    LostDelete,
    /// The collector pauses for several cycles before its DELETE.
    PausedCollector,
    /// The date is wrong by an hour.
    WrongDate,
}

impl SimulatedStoreFault {
    pub const ALL: [SimulatedStoreFault; 16] = [
        SimulatedStoreFault::SlowDown,
        SimulatedStoreFault::InternalError,
        SimulatedStoreFault::Hang,
        SimulatedStoreFault::LostResponse,
        SimulatedStoreFault::DelayedPut,
        SimulatedStoreFault::PutRejectedAfterEffect,
        SimulatedStoreFault::RepeatedPut,
        SimulatedStoreFault::SlowGet,
        SimulatedStoreFault::IncompleteList,
        SimulatedStoreFault::FailedList,
        SimulatedStoreFault::FailedDelete,
        SimulatedStoreFault::DelayedDelete,
        SimulatedStoreFault::RepeatedDelete,
        SimulatedStoreFault::LostDelete,
        SimulatedStoreFault::PausedCollector,
        SimulatedStoreFault::WrongDate,
    ];

    /// Faults of rare requests. They are active during the whole phase with faults.
    pub const LIFECYCLE: [SimulatedStoreFault; 8] = [
        SimulatedStoreFault::IncompleteList,
        SimulatedStoreFault::FailedList,
        SimulatedStoreFault::FailedDelete,
        SimulatedStoreFault::DelayedDelete,
        SimulatedStoreFault::RepeatedDelete,
        SimulatedStoreFault::LostDelete,
        SimulatedStoreFault::PausedCollector,
        SimulatedStoreFault::WrongDate,
    ];

    pub fn name(self) -> &'static str {
        match self {
            SimulatedStoreFault::SlowDown => "store returned 503",
            SimulatedStoreFault::InternalError => "store returned 500",
            SimulatedStoreFault::Hang => "store request hung",
            SimulatedStoreFault::LostResponse => "PUT response lost",
            SimulatedStoreFault::DelayedPut => "PUT delayed",
            SimulatedStoreFault::PutRejectedAfterEffect => "PUT returned 412 after taking effect",
            SimulatedStoreFault::RepeatedPut => "PUT repeated",
            SimulatedStoreFault::SlowGet => "slow GET",
            SimulatedStoreFault::IncompleteList => "incomplete listing",
            SimulatedStoreFault::FailedList => "LIST failed",
            SimulatedStoreFault::FailedDelete => "DELETE failed in part",
            SimulatedStoreFault::DelayedDelete => "DELETE delayed",
            SimulatedStoreFault::RepeatedDelete => "DELETE repeated",
            SimulatedStoreFault::LostDelete => "DELETE lost",
            SimulatedStoreFault::PausedCollector => "collector paused before DELETE",
            SimulatedStoreFault::WrongDate => "date of the store wrong by an hour",
        }
    }

    pub(super) fn applies_to(self, request: StoreRequest) -> bool {
        match self {
            SimulatedStoreFault::SlowDown | SimulatedStoreFault::InternalError | SimulatedStoreFault::Hang => true,
            SimulatedStoreFault::LostResponse
            | SimulatedStoreFault::DelayedPut
            | SimulatedStoreFault::RepeatedPut
            | SimulatedStoreFault::PutRejectedAfterEffect => request == StoreRequest::Put,
            SimulatedStoreFault::SlowGet => request == StoreRequest::Get,
            SimulatedStoreFault::IncompleteList | SimulatedStoreFault::FailedList => request == StoreRequest::List,
            SimulatedStoreFault::DelayedDelete
            | SimulatedStoreFault::RepeatedDelete
            | SimulatedStoreFault::FailedDelete
            | SimulatedStoreFault::LostDelete
            | SimulatedStoreFault::PausedCollector => request == StoreRequest::Delete,
            SimulatedStoreFault::WrongDate => request == StoreRequest::Now,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRequest {
    Put,
    Get,
    Head,
    List,
    Delete,
    Now,
}

/// Hits all requests of one broker, or all of one kind.
#[derive(Debug, Clone, Copy)]
pub struct BrokerStoreFault {
    pub request: Option<StoreRequest>,
    pub effect: Effect,
}

#[derive(Debug, Clone, Copy)]
pub enum Effect {
    Slow,
    Hang,
    Error,
    Refusal,
}
