// The Cluster screen: all members, as `revgate status` shows them.
import { read, tolerate } from "./api.js";
import { duration, number, plural, size } from "./format.js";
import { app } from "./state.js";
import { curlButton, findingView, html, isUnhealthy, needsRootView, when } from "./ui.js";

const BAD_STATES = ["unreachable", "quarantined", "damaged", "no_leader", "impaired"];

export const isPolled = true;
/** Null if the user may not read the report. @type {Cluster | null | undefined} */
let cluster;

export const enter = () => cluster = undefined;

export async function load() {
	cluster = await read("/debug/cluster").catch(tolerate(403));
	app.lacksQuorum = cluster?.has_quorum === false;
}

/** @param {number | null} seconds */
const ago = seconds => seconds === null ? "not yet" : `${seconds ? duration(seconds) : "0 s"} ago`;

/** @param {number | null} days */
const expiry = days => days === null ? "no TLS" : days < 0 ? "expired" : `${plural(days, "day")} left`;

/** Returns the facts of a member. Unknown values are null. @param {ClusterMember} member */
function facts(member) {
	const { version, lag_entries: lag, round_trip_seconds: roundTrip, repair_age_seconds: repairAge } = member;
	/** A member without a size has sent no figures at all. @param {string} text */
	const ifMeasured = text => member.size_bytes === null ? null : text;
	return {
		"Lag": lag === null ? null : `${number(lag)} ${lag === 1 ? "entry" : "entries"}`,
		"Round trip": roundTrip === null ? version && "serves this page" : duration(roundTrip),
		"Version": version,
		"Size": ifMeasured(size(member.size_bytes ?? 0)),
		"Alarms": member.alarms.join(", ") || "none",
		"Last scrub": ifMeasured(ago(member.scrub_age_seconds)),
		...cluster?.members.length !== 1 && { "Agreed with majority": ifMeasured(ago(member.agreement_age_seconds)) },
		"Certificates": ifMeasured(expiry(member.certificate_days)),
		...repairAge !== null && { "Last repair": ago(repairAge) },
	};
}

/** @param {ClusterMember} member */
function memberView(member) {
	const { name, role, state, detail, snapshot } = member;
	const kind = state === "healthy" ? "put" : BAD_STATES.includes(state) ? "delete" : "caution";
	return html`<li class="card tile member" aria-label=${name}>
		<div class="bar">
			<h2>${name}</h2><i class="tag ${role}">${role}</i><i class="tag end ${kind}">${state.replace("_", " ")}</i>
		</div>
		<small>${member.id} · ${member.peer_urls.join(", ")}</small>
		<dl>${Object.entries(facts(member))
			.map(([term, value]) => html`<dt>${term}</dt><dd>${value ?? "unknown"}</dd>`)}</dl>
		${detail && html`<label>${detail}
			${snapshot && html`<meter max=${snapshot.total_bytes} value=${snapshot.received_bytes}></meter>`}</label>`}
	</li>`;
}

/** @param {Cluster} cluster */
function headline({ has_quorum, failures_tolerated: failures }) {
	if (!has_quorum) return "The cluster has no quorum";
	return `The cluster survives ${failures ? plural(failures, "more failure") : "no further failure"}`;
}

export function view() {
	// An outdated state would be misleading.
	if (cluster === undefined || app.error) return "";
	if (!cluster) return needsRootView("Cluster");
	const { findings, leader, voters, healthy_voters, cluster_id, seen_from, following } = cluster;
	return html`<div class="page">
		<div class="bar">
			<h1 class="dot ${when(isUnhealthy(findings), "bad")}">${headline(cluster)}</h1>${curlButton()}
		</div>
		<p>${healthy_voters} of ${plural(voters, "voter")} healthy · ${leader ? `leader ${leader}` : "no leader"} ·
			cluster ${cluster_id} · seen from ${seen_from}</p>
		${following && html`<p>${following}</p>`}
		<ul class="tiles">${cluster.members.map(memberView)}</ul>
		${findings.length ? findings.map(findingView) : html`<p>${cluster.verdict}</p>`}
	</div>`;
}
