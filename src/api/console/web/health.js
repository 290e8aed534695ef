// The Health screen: the diagnosis of `revgate doctor`, with its evidence.
import { read, tolerate, write } from "./api.js";
import { withNames } from "./bidi.js";
import { duration, number, plural, size } from "./format.js";
import { app, canWrite } from "./state.js";
import {
	button, curlButton, dialog, field, findingView, html, isUnhealthy, needsRootView, notify, spark, when,
} from "./ui.js";

/** The stages of a write, each with the codes of the findings that concern it. */
const STAGES = [
	{ id: "queue", name: "Queue", codes: /^processor/ },
	{ id: "wal_write", name: "WAL", codes: /^log_stuck/ },
	{ id: "fsync", name: "fsync", codes: /^log_/ },
	{ id: "replicate", name: "Replicate", codes: /leader|quorum|follower|replication/ },
	{ id: "apply", name: "Apply", codes: /^apply|^backend/ },
	{ id: "respond", name: "Respond" },
];
const GRAPH_SECONDS = 300;
/** After a critical finding, the readiness checks get this time. Without a quorum, they would hang much longer. */
const READY_WAIT_MS = 1400;
const LATE_CHECKS = "[-]/readyz did not respond in time";

export const isPolled = true;
/** @type {Pipeline[]} */
let reports = [];
let isDenied = false;
/** Loads share a request that hangs, because browsers open few connections. @type {Promise<string> | null} */
let pendingChecks = null;

/** Adds a failed readiness check, as `revgate doctor` does. @type {AddReadiness} */
function addReadiness(report, checks) {
	const evidence = checks.split("\n").filter(line => line.startsWith("[-]"));
	const isDiskFull = report.findings.some(finding => finding.code === "disk_full");
	if (evidence.every(line => isDiskFull && line.startsWith("[-]disk_space"))) return;
	const sentence = checks === LATE_CHECKS
		? "The readiness check has not ended in time, so load balancers may send the member no requests."
		: "The member is not ready, so load balancers send it no requests.";
	if (!report.findings.length) report.verdict = sentence;
	report.findings.push({ severity: "critical", code: "", sentence, evidence, advice: "Look at the failed check." });
}

export async function load() {
	const late = new Promise(resolve => setTimeout(resolve, READY_WAIT_MS, LATE_CHECKS));
	pendingChecks ??= read("/readyz?verbose").then(() => "", error => error.message).finally(() => pendingChecks = null);
	const checks = pendingChecks;
	const response = await read("/debug/pipeline").catch(tolerate(403));
	isDenied = !response;
	if (isDenied) return;
	/** @type {Pipeline} */
	const report = { ...response, time: Date.now() / 1000 };
	const isCritical = report.findings.some(finding => finding.severity === "critical");
	addReadiness(report, await (isCritical ? Promise.race([checks, late]) : checks));
	app.lacksQuorum = !report.cluster.has_quorum;
	reports = [...reports.filter(({ time }) => report.time - time < GRAPH_SECONDS), report];
}

const compact = () => dialog({
	title: "Compact the history",
	body: html`<p>This permanently removes the versions before a revision. Current values stay.</p>
		${field(`Oldest revision to keep, up to ${app.revision}`, "revision", "number")}`,
	confirm: "Compact",
	kind: "danger",
	submit: ({ revision }) => write("/v3/kv/compaction", { revision }).then(() => notify("Compacted the history.")),
});

/** @type {Tile} */
function tile(title, value, rest, codes, kind = "card") {
	const isAffected = reports.at(-1)?.findings.some(finding => codes?.test(finding.code));
	return html`<li class="tile ${kind} ${when(isAffected, "delete")}">
		<h3>${title}${when(isAffected, ": problem")}</h3><strong>${value}</strong>${rest}
	</li>`;
}

/** @param {Pipeline} report */
const stagesView = ({ last_minute }) => STAGES.map(({ id, name, codes }) => {
	const { count, p99_seconds } = last_minute[id];
	const graph = spark(reports.map(report => report.last_minute[id].p99_seconds));
	return tile(name, count ? duration(p99_seconds) : "idle", graph, codes, "");
});

/** @type {RateTile} */
function rateTile(title, total) {
	const rates = reports.slice(1)
		.map((report, i) => Math.max(0, total(report) - total(reports[i])) / (report.time - reports[i].time));
	return tile(title, rates.length ? `${number(rates[rates.length - 1])}/s` : "…", spark(rates));
}

/** @param {Pipeline} report */
function tilesView({ room, watches, compact_revision, member: { disk_free_bytes: free } }) {
	const lag = Math.max(0, ...watches?.streams.map(stream => stream.lag_revisions) ?? []);
	return [
		tile("Database", size(room.used_bytes), room.quota_bytes && html`<label>of ${size(room.quota_bytes)}
			<meter max=${room.quota_bytes} value=${room.used_bytes}></meter></label>`, /^quota/),
		tile("Disk", free == null ? "unknown" : size(free), html`<p>free at the last write</p>`, /^disk/),
		tile("History", `from revision ${number(Math.max(1, compact_revision))}`,
			when(canWrite(), button("Compact…", compact))),
		watches && tile("Watch streams", number(watches.streams_total), html`<p>max lag ${plural(lag, "revision")}</p>`),
		rateTile("Puts", report => report.member.puts_total),
		rateTile("Reads", report => report.member.ranges_total),
	];
}

export function view() {
	if (isDenied && !app.error) return needsRootView("Health");
	const report = reports.at(-1);
	// An outdated "All is well" would be misleading.
	if (!report || app.error) return "";
	const { verdict, findings, member, is_leader, cluster: { following } } = report;
	return html`<div class="page">
		<div class="bar">
			<h1 class="dot ${when(isUnhealthy(findings), "bad")}">${withNames(verdict)}</h1>${curlButton()}
		</div>
		<p>member ${member.name} · up ${duration(member.uptime_seconds)} · ${member.version} ·
			${is_leader ? "leader" : "not the leader"}</p>
		${following && html`<p>${following}</p>`}
		${findings.map(findingView)}
		<h2>Path of a write <small>p99 of the last minute</small></h2>
		<ol class="card stages">${stagesView(report)}</ol>
		<h2>Storage and load</h2>
		<ul class="tiles">${tilesView(report)}</ul>
	</div>`;
}
