//! Alarms that are raised in the cluster, with their type, member and origin.
//!
//! The backend file stores an alarm as etcd does, with the encoded `AlarmMember` message as the key. etcd leaves the
//! value empty and never reads it. Here, the value marks alarms that a client raised: they stay until a client disarms
//! them. The member disarms all other alarms, including those from an etcd file, once their cause is gone.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use prost::Message;

use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction},
        sync::RwLock,
    },
    store::mvcc::{BucketWrite, buckets},
};

/// Stored value of an alarm that a client raised.
const RAISED_BY_CLIENT: &[u8] = b"by hand";

/// Clients cannot raise another alarm while this many alarms are raised. A cluster needs at most two per member, but a
/// client can name any member ID.
const ALARMS_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Raised by a member that detected the cause.
    Member,
    /// Raised by a client request.
    Client,
}

/// Alarms raised in the cluster. Thread-safe, shared with `service`.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    /// Origins by alarm type and member ID.
    raised: RwLock<BTreeMap<(i32, u64), Origin>>,
    // Cached because every command checks these two alarms.
    no_space: AtomicBool,
    corrupt: AtomicBool,
}

impl Alarms {
    /// Creates an empty set of alarms.
    pub(crate) fn new() -> Alarms {
        Alarms::default()
    }

    /// Replaces all alarms with the key-value pairs of the bucket `alarm`. Fails without a change if a key cannot be
    /// decoded.
    pub(crate) fn restore(&self, stored: &[(Bytes, Bytes)]) -> Result<(), String> {
        let mut raised = BTreeMap::new();
        for (key, value) in stored {
            let alarm = AlarmMember::decode(key.clone()).map_err(|error| format!("an alarm is damaged: {error}"))?;
            let origin = if value == RAISED_BY_CLIENT { Origin::Client } else { Origin::Member };
            raised.insert((alarm.alarm, alarm.member_id), origin);
        }
        *self.raised.write() = raised;
        self.note();
        Ok(())
    }

    /// Checks that a key of the bucket `alarm` can be decoded.
    pub(crate) fn check_record(key: &[u8]) -> Result<(), String> {
        Alarms::new().restore(&[(Bytes::copy_from_slice(key), Bytes::new())])
    }

    /// Returns all alarms, ordered by type and member ID.
    pub(crate) fn list(&self) -> Vec<AlarmMember> {
        self.raised.read().keys().copied().map(message).collect()
    }

    /// Returns true if an alarm of this type is raised for any member. [`AlarmType::None`] stands for all types.
    pub(crate) fn is_raised(&self, alarm: AlarmType) -> bool {
        match alarm {
            AlarmType::None => !self.raised.read().is_empty(),
            AlarmType::Nospace => self.no_space.load(Ordering::Acquire),
            AlarmType::Corrupt => self.corrupt.load(Ordering::Acquire),
        }
    }

    /// Returns true if the alarm is raised for the member `member_id`.
    pub(crate) fn is_raised_by(&self, member_id: u64, alarm: AlarmType) -> bool {
        self.raised.read().contains_key(&(alarm as i32, member_id))
    }

    /// Returns true if the member raised the alarm itself, so that it may disarm it once the cause is gone.
    pub(crate) fn is_own(&self, member_id: u64, alarm: AlarmType) -> bool {
        self.raised.read().get(&(alarm as i32, member_id)) == Some(&Origin::Member)
    }

    /// Executes a request: lists, raises or disarms alarms. Returns the affected alarms and the writes to store.
    pub(super) fn execute(
        &self,
        request: AlarmRequest,
        origin: Origin,
    ) -> Result<(Vec<AlarmMember>, Vec<BucketWrite>), ApiError> {
        let AlarmRequest { action, member_id, alarm } = request;
        match (AlarmAction::try_from(action), AlarmType::try_from(alarm)) {
            (Ok(AlarmAction::Get), Ok(kind)) => {
                let alarms = self.list().into_iter().filter(|raised| kind == AlarmType::None || raised.alarm == alarm);
                Ok((alarms.collect(), Vec::new()))
            }
            (Ok(AlarmAction::Activate), Ok(kind)) if kind != AlarmType::None => {
                let writes = self.raise(member_id, kind, origin)?;
                Ok((vec![AlarmMember { member_id, alarm }], writes))
            }
            (Ok(AlarmAction::Deactivate), Ok(kind)) => Ok(self.disarm(member_id, kind)),
            // Unknown alarms and actions have no effect, and `NONE` cannot be raised.
            _ => Ok((Vec::new(), Vec::new())),
        }
    }

    /// Raises an alarm. Returns the writes to store, or none if the alarm is already raised. Fails for a client's alarm
    /// if [`ALARMS_MAX`] alarms are raised.
    fn raise(&self, member_id: u64, alarm: AlarmType, origin: Origin) -> Result<Vec<BucketWrite>, ApiError> {
        let alarm = (alarm as i32, member_id);
        let mut raised = self.raised.write();
        if raised.contains_key(&alarm) {
            return Ok(Vec::new());
        }
        if raised.len() >= ALARMS_MAX && origin == Origin::Client {
            return Err(ApiError::LimitExceeded(format!("{ALARMS_MAX} alarms are raised: disarm some first")));
        }
        raised.insert(alarm, origin);
        drop(raised);
        self.note();
        let value = match origin {
            Origin::Member => Bytes::new(),
            Origin::Client => Bytes::from_static(RAISED_BY_CLIENT),
        };
        Ok(vec![bucket_write(alarm, Some(value))])
    }

    /// Disarms the alarms of one type ([`AlarmType::None`]: all types) and one member (0: all members). Returns the
    /// disarmed alarms and the writes to store.
    fn disarm(&self, member_id: u64, alarm: AlarmType) -> (Vec<AlarmMember>, Vec<BucketWrite>) {
        let matches = |raised: &(i32, u64)| {
            (alarm == AlarmType::None || alarm as i32 == raised.0) && (member_id == 0 || member_id == raised.1)
        };
        let disarmed: Vec<(i32, u64)> = self.raised.read().keys().copied().filter(matches).collect();
        self.raised.write().retain(|raised, _| !matches(raised));
        self.note();
        let writes = disarmed.iter().map(|alarm| bucket_write(*alarm, None)).collect();
        (disarmed.into_iter().map(message).collect(), writes)
    }

    fn note(&self) {
        let raised = self.raised.read();
        let any = |alarm: AlarmType| raised.keys().any(|(kind, _)| *kind == alarm as i32);
        self.no_space.store(any(AlarmType::Nospace), Ordering::Release);
        self.corrupt.store(any(AlarmType::Corrupt), Ordering::Release);
    }
}

fn message((alarm, member_id): (i32, u64)) -> AlarmMember {
    AlarmMember { member_id, alarm }
}

fn bucket_write(alarm: (i32, u64), value: Option<Bytes>) -> BucketWrite {
    BucketWrite { bucket: buckets::ALARM, key: Bytes::from(message(alarm).encode_to_vec()), value }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn kinds(alarms: &Alarms) -> Vec<(u64, i32)> {
        alarms.list().iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect()
    }

    #[test]
    fn an_alarm_is_stored_once_and_restored() {
        let alarms = Alarms::new();
        let writes = alarms.raise(7, AlarmType::Nospace, Origin::Member).unwrap();
        assert_eq!(writes.len(), 1);
        assert_eq!(writes[0].key.as_ref(), [0x08, 7, 0x10, 1]);
        assert!(alarms.raise(7, AlarmType::Nospace, Origin::Client).unwrap().is_empty());

        let other = Alarms::new();
        other.restore(&[(writes[0].key.clone(), Bytes::new())]).unwrap();
        assert_eq!(kinds(&other), [(7, 1)]);
        assert!(other.is_raised(AlarmType::Nospace) && !other.is_raised(AlarmType::Corrupt));
        assert!(other.restore(&[(Bytes::from_static(b"\x08"), Bytes::new())]).is_err());
    }

    #[test]
    fn an_alarm_of_a_client_does_not_belong_to_the_member() {
        let alarms = Alarms::new();
        let writes = alarms.raise(7, AlarmType::Nospace, Origin::Client).unwrap();
        let other = Alarms::new();
        other.restore(&[(writes[0].key.clone(), writes[0].value.clone().unwrap())]).unwrap();
        let from_etcd = Alarms::new();
        from_etcd.restore(&[(writes[0].key.clone(), Bytes::new())]).unwrap();
        for (alarms, own) in [(alarms, false), (other, false), (from_etcd, true)] {
            assert!(alarms.is_raised_by(7, AlarmType::Nospace) && !alarms.is_raised_by(8, AlarmType::Nospace));
            assert_eq!(alarms.is_own(7, AlarmType::Nospace), own);
        }
    }

    #[test]
    fn clients_cannot_raise_more_alarms_than_the_limit() {
        let alarms = Alarms::new();
        for member in 0..ALARMS_MAX as u64 {
            alarms.raise(member, AlarmType::Nospace, Origin::Client).unwrap();
        }
        let refusal = alarms.raise(u64::MAX, AlarmType::Nospace, Origin::Client).unwrap_err();
        assert!(matches!(refusal, ApiError::LimitExceeded(_)), "{refusal}");
        assert_eq!(alarms.raise(7, AlarmType::Nospace, Origin::Client), Ok(vec![]), "it is raised already");
        assert_eq!(alarms.raise(u64::MAX, AlarmType::Nospace, Origin::Member).unwrap().len(), 1, "members always can");
    }

    #[test]
    fn disarms_all_members_for_member_0_and_all_alarms_for_type_none() {
        let raised = || {
            let alarms = Alarms::new();
            for (member, alarm) in [(1, AlarmType::Nospace), (2, AlarmType::Nospace), (2, AlarmType::Corrupt)] {
                alarms.raise(member, alarm, Origin::Member).unwrap();
            }
            alarms
        };
        for (member, alarm, left) in [
            (1, AlarmType::Nospace, vec![(2, 1), (2, 2)]),
            (0, AlarmType::Nospace, vec![(2, 2)]),
            (2, AlarmType::None, vec![(1, 1)]),
            (0, AlarmType::None, vec![]),
            (3, AlarmType::None, vec![(1, 1), (2, 1), (2, 2)]),
        ] {
            let alarms = raised();
            let (disarmed, writes) = alarms.disarm(member, alarm);
            assert_eq!(kinds(&alarms), left, "disarm({member}, {alarm:?})");
            assert_eq!((disarmed.len(), writes.len()), (3 - left.len(), 3 - left.len()));
            assert_eq!(alarms.is_raised(AlarmType::Nospace), left.iter().any(|(_, kind)| *kind == 1));
        }
    }
}
