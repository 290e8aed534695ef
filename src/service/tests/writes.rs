//! The writes of `/kv`, as calls of the service.

use futures_util::future::join_all;

use super::{cluster::Member, scenarios::scenario};
use crate::service::{Add, Caller, Condition, Conditions, Lifetime, Outcome, Put, Refusal, Write, WriteResult};

async fn write(member: &Member, write: Write) -> WriteResult {
    member.call(member.services.kv.write(&Caller::default(), write)).await.unwrap().response
}

fn put(value: &'static str, lifetime: Lifetime, conditions: &[Condition]) -> Write {
    Write::Put(Put { key: "new".into(), value: value.into(), lifetime, conditions: Conditions(conditions.to_vec()) })
}

#[test]
fn a_write_takes_effect_if_any_of_its_conditions_holds() {
    scenario(3, async |_, _, followers| {
        let member = &followers[0];
        let created =
            write(member, put("first", Lifetime::Ttl(60), &[Condition::Revision(1), Condition::Missing])).await;
        assert!(matches!(created.outcome, Outcome::Put { is_new: true, granted: Some(lease) } if lease.ttl_secs == 60));

        let outdated = [Condition::Missing, Condition::Revision(created.revision - 1)];
        let refused = write(member, put("refused", Lifetime::Unlimited, &outdated)).await;
        let Outcome::Refused(Refusal::Unmet(unmet)) = refused.outcome else { panic!("{refused:?}") };
        assert_eq!((unmet.mod_revision, refused.revision), (created.revision, created.revision));

        let current = [Condition::Missing, Condition::Revision(created.revision)];
        let replaced = write(member, put("second", Lifetime::Unlimited, &current)).await;
        assert!(matches!(replaced.outcome, Outcome::Put { is_new: false, granted: None }), "{replaced:?}");
        assert_eq!(replaced.revision, created.revision + 1);
    });
}

#[test]
fn concurrent_additions_through_all_members_each_get_their_own_sum() {
    scenario(3, async |cluster, leader, _| {
        let (members, before) = (cluster.members(), leader.state.store.revision());
        let add =
            || Write::Add(Add { key: "count".into(), amount: 2, ttl_secs: None, conditions: Conditions::default() });
        for result in join_all(members.iter().cycle().take(12).map(|member| write(member, add()))).await {
            let Outcome::Added { sum } = &result.outcome else { panic!("{result:?}") };
            assert_eq!(*sum, (2 * (result.revision - before)).to_string());
        }
        assert_eq!(cluster.settle().await.state.store.revision(), before + 12);
    });
}
