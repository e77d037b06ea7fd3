//! The scopes and planted bugs of the region model.

use super::{Bug, Scope};

const THREE_AND_THREE: Scope = Scope {
    regions: [0b000111, 0b111000],
    minters: 0b001001,
    writes: 2,
    lww: false,
    wipes: 0,
    adds_region: false,
    removes_region: false,
    ships: false,
};
const THREE_AND_ONE: Scope = Scope {
    regions: [0b0111, 0b1000],
    ..THREE_AND_THREE
};
const LWW: Scope = Scope {
    lww: true,
    ..THREE_AND_ONE
};
const WIPE: Scope = Scope {
    minters: 0b1,
    writes: 1,
    wipes: 0b001011,
    ..THREE_AND_THREE
};
const ADD: Scope = Scope {
    adds_region: true,
    ..THREE_AND_ONE
};
const SHIP: Scope = Scope {
    ships: true,
    ..WIPE
};
const REMOVE: Scope = Scope {
    removes_region: true,
    ..THREE_AND_ONE
};
const RECOVER: Scope = Scope {
    regions: [0b0001, 0b1110],
    minters: 0b11,
    wipes: 0b10,
    ..REMOVE
};
const ADD_THREE: Scope = Scope {
    adds_region: true,
    wipes: 0,
    ..WIPE
};

pub fn scopes() -> Vec<(&'static str, Scope)> {
    vec![
        ("regions-3+1", THREE_AND_ONE),
        ("regions-3+1-lww", LWW),
        ("regions-3+1-add", ADD),
        (
            "regions-3+1-wipe",
            Scope {
                wipes: 0b11,
                ..THREE_AND_ONE
            },
        ),
        ("regions-3+3-wipe", WIPE),
        ("regions-3+3", THREE_AND_THREE),
        ("regions-3+3-ship", SHIP),
        ("regions-3+3-add", ADD_THREE),
        (
            "regions-3+1-lww-wipe",
            Scope {
                wipes: 0b1,
                minters: 0b1,
                ..LWW
            },
        ),
        (
            "regions-3+1-ship-wipe",
            Scope {
                ships: true,
                wipes: 0b1,
                minters: 0b1,
                ..THREE_AND_ONE
            },
        ),
        (
            "regions-3+1-ship",
            Scope {
                ships: true,
                ..THREE_AND_ONE
            },
        ),
        ("regions-3+1-remove", REMOVE),
        ("regions-1+3-recover", RECOVER),
    ]
}

pub fn bugs() -> Vec<(Bug, Scope)> {
    vec![
        (Bug::StableClockOfOneRegion, THREE_AND_ONE),
        (Bug::HorizonOfOneRegion, LWW),
        (Bug::RemoteAckCountsLocally, THREE_AND_THREE),
        (Bug::RebuiltFromRemoteSources, WIPE),
        (Bug::NewRegionFilledFromOneSource, ADD),
        (Bug::EachQuorumIgnoresFillingRegion, ADD),
        (Bug::HintWrittenAfterVersion, SHIP),
        (Bug::HintDroppedWithoutFlag, SHIP),
        (Bug::LagResetByDroppedHint, SHIP),
        (Bug::LagResetByLostDisk, SHIP),
        (Bug::RegionReadmittedWithData, REMOVE),
        (Bug::IncarnationsReissued, RECOVER),
        (Bug::RegionOpenedPartlyFilled, ADD_THREE),
        (Bug::FlagClearedBeforeRebuild, SHIP),
    ]
}
