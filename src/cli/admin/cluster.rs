//! `revgate member` and `revgate alarm`.

use clap::{Subcommand, ValueEnum};
use serde::Deserialize;
use serde_json::json;

use crate::cli::{
    client::{Client, CommandError, Empty, number},
    keys::{columns, write, write_json},
};
use crate::input::{Id, lowercase_scheme};

const REMOVE_PATH: &str = "/v3/cluster/member/remove";

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum MemberAction {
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
pub(in crate::cli) enum AlarmAction {
    /// List alarms.
    Ls,
    /// End an alarm on all members, after its cause is gone.
    Del { alarm: Alarm },
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, ValueEnum)]
#[serde(rename_all = "UPPERCASE")]
pub(in crate::cli) enum Alarm {
    #[default]
    #[value(skip)]
    None,
    /// The storage quota or the disk was full.
    Nospace,
    /// The data of the members differs.
    Corrupt,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Header {
    #[serde(deserialize_with = "number")]
    member_id: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    header: Header,
    member: Option<Member>,
    members: Vec<Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    #[serde(rename = "ID", deserialize_with = "number")]
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Alarms {
    alarms: Vec<AlarmMember>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AlarmMember {
    #[serde(rename = "memberID", deserialize_with = "number")]
    member: u64,
    alarm: Alarm,
}

impl Alarm {
    fn name(self) -> &'static str {
        match self {
            Alarm::None => "none",
            Alarm::Nospace => "nospace",
            Alarm::Corrupt => "corrupt",
        }
    }
}

impl Member {
    /// Returns true if the text is the ID, the name or a peer URL of this member.
    fn matches(&self, text: &str) -> bool {
        text.parse::<Id>().is_ok_and(|id| id.is_member(self.id))
            || (!text.is_empty() && self.name == text)
            || self.peer_urls.contains(&lowercase_scheme(text))
    }
}

/// Returns the current members, and the ID of the member that has responded.
async fn current_members(client: &Client) -> Result<(Vec<Member>, u64), CommandError> {
    let response: Members = client.call("/v3/cluster/member/list", &json!({ "linearizable": true })).await?;
    Ok((response.members, response.header.member_id))
}

/// Returns the ID of the only member that matches the text.
async fn find_member(client: &Client, text: &str) -> Result<u64, CommandError> {
    let (mut members, _) = current_members(client).await?;
    members.retain(|member| member.matches(text));
    match &members[..] {
        [member] => Ok(member.id),
        [] => Err(CommandError::No(format!("member not found: {text}; `revgate member ls` lists the members"))),
        _ => Err(CommandError::No(format!("several members have the name {text}; use an ID from `revgate member ls`"))),
    }
}

/// Removes all members that match no item of `kept`, and prints the removed IDs.
async fn retain_members(client: &Client, kept: &[String]) -> Result<(), CommandError> {
    let (members, endpoint) = current_members(client).await?;
    let unknown = kept.iter().find(|text| !members.iter().any(|member| member.matches(text)));
    let (kept, mut others): (Vec<_>, Vec<_>) =
        members.into_iter().partition(|member| kept.iter().any(|text| member.matches(text)));
    if kept.iter().all(|member| member.is_learner) {
        return Err(CommandError::No("none of these members is a voter; `revgate member ls` lists the members".into()));
    }
    // A misspelled name must not remove the member that it was meant to keep.
    if let Some(text) = unknown.filter(|_| !others.is_empty()) {
        return Err(CommandError::No(format!(
            "member not found: {text}, so no member was removed; `revgate member ls` lists the members"
        )));
    }
    others.sort_by_key(|member| member.id == endpoint);
    // The cluster may refuse to remove a running member until a stopped one is removed.
    let mut next = 0;
    while let Some(Member { id, .. }) = others.get(next) {
        match change_member(client, REMOVE_PATH, *id).await {
            Ok(()) => write(format!("{:x}\n", others.remove(std::mem::take(&mut next)).id).as_bytes())?,
            Err(error) if next + 1 == others.len() => return Err(error),
            Err(_) => next += 1,
        }
    }
    Ok(())
}

pub(super) async fn run_member(client: &Client, action: MemberAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        MemberAction::Ls => {
            let response: Members = client.call("/v3/cluster/member/list", &json!({})).await?;
            list_members(&response.members, is_json)
        }
        MemberAction::Add { peer_urls, learner } => {
            let body = json!({ "peerURLs": with_lowercase_schemes(&peer_urls), "isLearner": learner });
            let response: Members = client.call_once("/v3/cluster/member/add", &body).await?;
            let id = response.member.unwrap_or_default().id;
            Ok(write(format!("{id:x}\n").as_bytes())?)
        }
        MemberAction::Del { member } => change_member(client, REMOVE_PATH, find_member(client, &member).await?).await,
        MemberAction::Promote { member } => {
            change_member(client, "/v3/cluster/member/promote", find_member(client, &member).await?).await
        }
        MemberAction::Update { member, peer_urls } => {
            let id = find_member(client, &member).await?;
            let body = json!({ "ID": id.to_string(), "peerURLs": with_lowercase_schemes(&peer_urls) });
            let Empty {} = client.call("/v3/cluster/member/update", &body).await?;
            Ok(())
        }
        MemberAction::Retain { members } => retain_members(client, &members).await,
    }
}

fn with_lowercase_schemes(urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| lowercase_scheme(url)).collect()
}

async fn change_member(client: &Client, path: &str, id: u64) -> Result<(), CommandError> {
    let Empty {} = client.call_once(path, &json!({ "ID": id.to_string() })).await?;
    Ok(())
}

fn list_members(members: &[Member], is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for Member { id, name, peer_urls, client_urls, is_learner } in members {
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
    let current: Alarms = client.call(PATH, &json!({ "action": "GET" })).await?;
    match action {
        AlarmAction::Ls => {
            for AlarmMember { member, alarm } in current.alarms {
                let (member, alarm) = (format!("{member:x}"), alarm.name());
                if is_json {
                    write_json(&json!({ "member": member, "alarm": alarm }))?;
                } else {
                    write(format!("{member}  {alarm}\n").as_bytes())?;
                }
            }
        }
        AlarmAction::Del { alarm } => {
            let raised: Vec<_> = current.alarms.into_iter().filter(|raised| raised.alarm == alarm).collect();
            if raised.is_empty() {
                return Err(CommandError::No(format!("there is no alarm {}", alarm.name())));
            }
            for AlarmMember { member, .. } in raised {
                let alarm = alarm.name().to_uppercase();
                let body = json!({ "action": "DEACTIVATE", "memberID": member.to_string(), "alarm": alarm });
                let Empty {} = client.call_once(PATH, &body).await?;
            }
        }
    }
    Ok(())
}
