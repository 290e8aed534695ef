//! `revgate member` and `revgate alarm`.

use clap::{Subcommand, ValueEnum};
use serde_json::json;

use crate::{
    base::{
        input::{Id, lowercase_scheme},
        proto::etcdserverpb::{self as pb, AlarmType, Member, alarm_request::AlarmAction as Action},
        sort,
    },
    cli::{
        client::{Client, CommandError},
        keys::{columns, write_json},
        output::write,
    },
};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum MemberAction<const LAZY: bool = true> {
    /// List members.
    Ls,
    /// Add a member with these peer URLs, and print its ID. Start the member afterwards.
    Add {
        #[arg(required = true, value_name = "URL")]
        peer_urls: Vec<String>,
        /// Keep the member a learner. By default, it becomes a voter when it has caught up.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member.
    Del {
        /// ID, name or peer URL.
        member: String,
    },
    /// Make a learner a voter.
    Promote {
        /// ID, name or peer URL.
        member: String,
    },
    /// Change the peer URLs of a member.
    Update {
        /// ID, name or peer URL.
        member: String,
        #[arg(required = true, value_name = "URL")]
        peer_urls: Vec<String>,
    },
    /// Remove all members except these, one at a time.
    Retain {
        /// IDs, names or peer URLs.
        #[arg(required = true, value_name = "MEMBER")]
        members: Vec<String>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum AlarmAction<const LAZY: bool = true> {
    /// List alarms.
    Ls,
    /// End an alarm on all members, after its cause is gone.
    Del { alarm: Alarm },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(in crate::cli) enum Alarm {
    /// The storage quota or the disk was full.
    Nospace = AlarmType::Nospace as isize,
    /// The data of the members differs.
    Corrupt = AlarmType::Corrupt as isize,
}

/// Returns true if the text is the ID, the name or a peer URL of the member.
fn matches(member: &Member, text: &str) -> bool {
    text.parse::<Id>().is_ok_and(|id| id.is_member(member.id))
        || (!text.is_empty() && member.name == text)
        || member.peer_ur_ls.contains(&lowercase_scheme(text))
}

async fn member_list(client: &Client, linearizable: bool) -> Result<pb::MemberListResponse, CommandError> {
    Ok(client.call("/v3/cluster/member/list", &pb::MemberListRequest { linearizable }).await?)
}

/// Returns the ID of the only member that matches the text.
async fn find_member(client: &Client, text: &str) -> Result<u64, CommandError> {
    let mut members = member_list(client, true).await?.members;
    members.retain(|member| matches(member, text));
    let list = client.adviser.command("member ls");
    match &members[..] {
        [member] => Ok(member.id),
        [] => Err(CommandError::No(format!("member not found: {text}; `{list}` lists the members"))),
        _ => Err(CommandError::No(format!("several members have the name {text}; use an ID from `{list}`"))),
    }
}

/// Removes all members that match no item of `kept`, and prints the removed IDs.
async fn retain_members(client: &Client, kept: &[String]) -> Result<(), CommandError> {
    let pb::MemberListResponse { header, members } = member_list(client, true).await?;
    let list = client.adviser.command("member ls");
    let unknown = kept.iter().find(|text| !members.iter().any(|member| matches(member, text)));
    let (kept, mut others): (Vec<_>, Vec<_>) =
        members.into_iter().partition(|member| kept.iter().any(|text| matches(member, text)));
    if kept.iter().all(|member| member.is_learner) {
        return Err(CommandError::No(format!("none of these members is a voter; `{list}` lists the members")));
    }
    // A misspelled name must not remove the member that it was meant to keep.
    if let Some(text) = unknown.filter(|_| !others.is_empty()) {
        return Err(CommandError::No(format!(
            "member not found: {text}, so no member was removed; `{list}` lists the members"
        )));
    }
    sort::by_key(&mut others, |member| member.id == header.unwrap_or_default().member_id);
    // The cluster may refuse to remove a running member until a stopped one is removed.
    let mut next = 0;
    while let Some(Member { id, .. }) = others.get(next) {
        match remove_member(client, *id).await {
            Ok(()) => write(format!("{:x}\n", others.remove(std::mem::take(&mut next)).id).as_bytes())?,
            Err(error) if next + 1 == others.len() => return Err(error),
            Err(_) => next += 1,
        }
    }
    Ok(())
}

pub(super) async fn run_member(client: &Client, action: MemberAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        MemberAction::Ls => list_members(&member_list(client, false).await?.members, is_json),
        MemberAction::Add { peer_urls, learner } => {
            let request = pb::MemberAddRequest { peer_ur_ls: with_lowercase_schemes(&peer_urls), is_learner: learner };
            let response: pb::MemberAddResponse = client.call_once("/v3/cluster/member/add", &request).await?;
            let id = response.member.unwrap_or_default().id;
            Ok(write(format!("{id:x}\n").as_bytes())?)
        }
        MemberAction::Del { member } => {
            let id = find_member(client, &member).await?;
            let Err(error) = remove_member(client, id).await else { return Ok(()) };
            // A repair may just have given the member a new id.
            match find_member(client, &member).await {
                Ok(new) if new != id => remove_member(client, new).await,
                _ => Err(error),
            }
        }
        MemberAction::Promote { member } => {
            let id = find_member(client, &member).await?;
            Ok(client.change("/v3/cluster/member/promote", &pb::MemberPromoteRequest { id }).await?)
        }
        MemberAction::Update { member, peer_urls } => {
            let id = find_member(client, &member).await?;
            let request = pb::MemberUpdateRequest { id, peer_ur_ls: with_lowercase_schemes(&peer_urls) };
            let _: pb::MemberUpdateResponse = client.call("/v3/cluster/member/update", &request).await?;
            Ok(())
        }
        MemberAction::Retain { members } => retain_members(client, &members).await,
    }
}

fn with_lowercase_schemes(urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| lowercase_scheme(url)).collect()
}

async fn remove_member(client: &Client, id: u64) -> Result<(), CommandError> {
    Ok(client.change("/v3/cluster/member/remove", &pb::MemberRemoveRequest { id }).await?)
}

fn list_members(members: &[Member], is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for Member { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner } in members {
        if is_json {
            write_json(&json!({
                "id": format!("{id:x}"),
                "name": name,
                "peer_urls": peer_urls,
                "client_urls": client_urls,
                "is_learner": is_learner,
            }))?;
            continue;
        }
        let role = if *is_learner { "learner" } else { "voter" };
        let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let (clients, peers) = (or_dash(client_urls.join(",")), or_dash(peer_urls.join(",")));
        rows.push([format!("{id:x}"), or_dash(name.clone()), role.to_owned(), clients, peers]);
    }
    Ok(write(columns(["ID", "NAME", "ROLE", "CLIENT URLS", "PEER URLS"], rows).as_bytes())?)
}

pub(super) async fn run_alarm(client: &Client, action: AlarmAction, is_json: bool) -> Result<(), CommandError> {
    const PATH: &str = "/v3/maintenance/alarm";
    let name = |alarm: i32| AlarmType::try_from(alarm).unwrap_or_default().as_str_name().to_lowercase();
    let current: pb::AlarmResponse = client.call(PATH, &pb::AlarmRequest::default()).await?;
    match action {
        AlarmAction::Ls => {
            for pb::AlarmMember { member_id, alarm } in current.alarms {
                let (member, alarm) = (format!("{member_id:x}"), name(alarm));
                if is_json {
                    write_json(&json!({ "member": member, "alarm": alarm }))?;
                } else {
                    write(format!("{member}  {alarm}\n").as_bytes())?;
                }
            }
        }
        AlarmAction::Del { alarm } => {
            let raised: Vec<_> = current.alarms.into_iter().filter(|raised| raised.alarm == alarm as i32).collect();
            if raised.is_empty() {
                return Err(CommandError::No(format!("there is no alarm {}", name(alarm as i32))));
            }
            for pb::AlarmMember { member_id, alarm } in raised {
                client.change(PATH, &pb::AlarmRequest { action: Action::Deactivate.into(), member_id, alarm }).await?;
            }
        }
    }
    Ok(())
}
