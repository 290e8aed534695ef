// The quotas on the Usage screen.
import { read, request, writable } from "./api.js";
import { withNames } from "./bidi.js";
import { label, number, plural, size, toBytes, toText, toUrl } from "./format.js";
import { canWrite, route } from "./state.js";
import { button, dialog, html, notify, when } from "./ui.js";

const QUOTAS_MAX = 100;
const UNITS = ["", "KiB", "MiB", "GiB", "TiB"];
/** @type {[Limit, string][]} */
const LIMITS = [
	["keys", "Keys"],
	["bytes", "Size, such as 500 MiB"],
	["writes_per_second", "Writes per second"],
	["bytes_per_second", "Bytes per second, such as 1 MiB"],
];

/** Returns the quotas that apply to some keys of a folder. @param {Bytes} folder */
export async function readQuotas(folder) {
	/** @type {{quotas: Quota[]}} */
	const { quotas } = await read("/quota");
	return quotas.map(quota => ({ ...quota, prefix: atob(quota.prefix64 ?? "") || toBytes(quota.prefix) }))
		.filter(({ prefix }) => prefix.startsWith(folder) || folder.startsWith(prefix));
}

/** Parses a whole number, or a size. As in the commands, MB is decimal and MiB is binary. @param {string} text */
function parseLimit(text, isSize = false) {
	const [, digits, unit, prefix = "", binary] =
		text.trim().toUpperCase().match(/^(\d+|\d+\.\d+(?= *[KMGT])) *((?:([KMGT])(I)?)?B)?$/) ?? [];
	const value = Math.round(Number(digits) * (binary ? 1024 : 1000) ** ["", ..."KMGT"].indexOf(prefix));
	if (Number.isSafeInteger(value) && (isSize || !unit)) return value;
	throw new Error(`"${text}" is not ${isSize ? "a size such as 4096 or 500 MiB" : "a whole number"}.`);
}

/** Formats a size without rounding, so that saving a form keeps it. @param {number} bytes */
function exactSize(bytes) {
	const power = UNITS.findLastIndex((_, i) => !i || bytes && bytes % 1024 ** i === 0);
	return `${bytes / 1024 ** power} ${UNITS[power]}`.trim();
}

/** @param {Bytes} prefix */
const quotaUrl = prefix => `/quota?prefix=${toUrl(prefix)}`;

/** @param {Bytes} prefix */
const nameOf = prefix => label(prefix) || "the store";

/** @param {Quota} [quota] */
const promptQuota = quota => dialog({
	title: quota ? `Quota of ${nameOf(quota.prefix)}` : "Set a quota",
	body: html`
		${when(!quota, html`<label>Prefix (replaces its quota, if it has one)
			<input name="prefix" value=${toText(route.folder) ?? label(route.folder)} autocapitalize="off"></label>`)}
		<div class="sides">${LIMITS.map(([name, text]) => {
			const value = quota?.[name];
			const shown = value !== undefined && name.startsWith("bytes") ? exactSize(value) : value;
			return html`<label>${text}<input name=${name} value=${shown ?? ""} placeholder="no limit"></label>`;
		})}</div>
		<label class="choice"><input type="checkbox" name="each_child" ?checked=${quota?.each_child}>
			Apply the limits to each child separately</label>
		<label class="choice"><input type="checkbox" name="report_only" ?checked=${quota?.report_only}>
			Only report, and refuse no writes</label>`,
	confirm: "Set",
	async submit(fields) {
		const prefix = quota?.prefix ?? toBytes(fields.prefix);
		const limits = LIMITS.filter(([name]) => fields[name].trim())
			.map(([name]) => [name, parseLimit(fields[name], name.startsWith("bytes"))]);
		if (!limits.length) throw new Error("Enter at least one limit.");
		const body = { ...Object.fromEntries(limits), each_child: !!fields.each_child, report_only: !!fields.report_only };
		const headers = { "Content-Type": "application/json" };
		await request(quotaUrl(prefix), { method: "PUT", headers, body: JSON.stringify(body) });
		notify(`Set the quota of ${nameOf(prefix)}.`);
	},
});

/** @param {Quota} quota */
const promptRemove = ({ prefix }) => dialog({
	title: `Remove the quota of ${nameOf(prefix)}`,
	body: html`<p>Its limits end at once. The keys stay.</p>`,
	confirm: "Remove",
	kind: "danger",
	submit: () => request(quotaUrl(prefix), { method: "DELETE" }).then(() => notify("Removed the quota.")),
});

/** @type {MeterView} */
const meterView = (used, limit, format) => limit === undefined ? "" : html`<label>
	<span class=${when(used >= limit, "bad")}>${format(used)} of ${format(limit)}${when(used >= limit, ": full")}</span>
	<meter max=${limit || 1} value=${limit ? used : 1}></meter></label>`;

const mayChange = () => canWrite() && writable.get("/quota");

/** @param {Quota} quota */
function quotaView(quota) {
	const { prefix, used, each_child, report_only, violations, writes_per_second, bytes_per_second } = quota;
	const fullest = used && label(atob(used.name64 ?? "") || toBytes(used.name));
	return html`<li>
		<div>
			<b>${withNames(nameOf(prefix))}</b> ${when(each_child, html`<i class="tag">each child</i>`)}
			${when(report_only, html`<i class="tag caution">report only</i>`)}
			${when(each_child && fullest, html`<p>fullest: ${withNames(fullest)}</p>`)}
		</div>
		<div>${meterView(used?.keys ?? 0, quota.keys, plural)}${meterView(used?.bytes ?? 0, quota.bytes, size)}</div>
		<div>
			${writes_per_second && html`<p>up to ${number(writes_per_second)} writes/s</p>`}
			${bytes_per_second && html`<p>up to ${size(bytes_per_second)}/s</p>`}
			${when(violations,
				html`<p class="bad">${plural(violations ?? 0, "write")} ${report_only ? "reported" : "refused"}</p>`)}
		</div>
		${when(mayChange(), html`<div>${button("Change…", () => promptQuota(quota), "quiet")}
			${button("Remove…", () => promptRemove(quota), "quiet bad")}</div>`)}
	</li>`;
}

/** @param {Quota[]} quotas */
export const quotasView = quotas => html`
	<div class="bar"><h2>Quotas</h2>${when(mayChange(), button("Set a quota…", () => promptQuota(), "end"))}</div>
	<ul class="card table quotas" data-empty="No quota applies to this folder.">${
		quotas.slice(0, QUOTAS_MAX).map(quotaView)}</ul>
	${when(quotas.length > QUOTAS_MAX,
		html`<p>${plural(quotas.length, "quota")} apply. Open a subfolder for the rest.</p>`)}`;
