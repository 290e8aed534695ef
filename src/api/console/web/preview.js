// Shows what a write will change, and makes it after a confirmation.
import { nameView } from "./bidi.js";
import { commit, isSame } from "./commit.js";
import { summary } from "./diff.js";
import { leaseText, number, plural, size } from "./format.js";
import { shownValue } from "./objects.js";
import { readTimeToLive } from "./store.js";
import { code, dialog, diffView, html, limited, notify, problem, summaryView, ttlField, when } from "./ui.js";

/** The group of an undo's preview for keys that have changed again since the write that it undoes. */
export const OVERWRITTEN = "overwritten (changed since)";
const ENDED = "whose lease has ended";
const BATCH_BYTES = 1e6;
/** Upper bound for the JSON around the name and the value of a key. */
const STEP_BYTES = 150;

/** If the lease of `to` has ended, an existing key keeps its current lease. @type {Classify} */
async function classify(step, leases) {
	const { from, to } = step;
	if (!to) return from ? "deleted" : "unchanged";
	if (to.lease && to.lease !== from?.lease) {
		if (!leases.has(to.lease)) leases.set(to.lease, (await readTimeToLive(to.lease)).ttl >= 0);
		if (!leases.get(to.lease)) {
			// Without a TTL, a restored lock would never be released.
			if (!from) return ENDED;
			Object.assign(step, { to: { ...to, lease: from.lease }, hasOtherLease: true });
		}
	}
	if (!from) return "new";
	return isSame(step) ? "unchanged" : "changed";
}

/** @param {Step} step */
const stepView = ({ key, from, to }) => html`<b>${nameView(key)}</b>  ${
	when(!from?.isBare && !to?.isBare, summaryView(summary(from?.value, to?.value)))}${
	when(to && (to.lease || from?.lease) && to.lease !== from?.lease, ` (${leaseText(to?.lease)})`)}\n`;

/** @param {Groups} groups */
const groupsView = groups => Object.entries(groups).map(([kind, steps]) => html`<details ?open=${kind !== "unchanged"}>
	<summary>${number(steps.length)} ${kind}</summary>
	${code(limited(steps, stepView))}
</details>`);

/** @param {Step[]} steps */
const writtenBy = (steps, revision = 0) => new Map(steps.map(({ key, to }) => [key, to ? revision : 0]));

/** Returns the first steps that fit into one request of the default size. @param {Step[]} steps */
function firstBatch(steps) {
	let bytes = 0;
	return steps.filter(({ key, to }, i) => {
		bytes += STEP_BYTES + 4 * key.length + (to?.value.length ?? 0);
		return i === 0 || bytes < BATCH_BYTES;
	});
}

/** Refuses steps that do not fit into one revision, and offers to write them in several. @type {OfferSteps} */
function offerSteps({ verb, subject, plan, undo, finish = notify }, steps, reason) {
	const bytes = steps.reduce((sum, { key, to }) => sum + key.length + (to?.value.length ?? 0), 0);
	const sizeText = `${when(steps.some(({ to }) => to?.isBare), "more than ")}${size(bytes)}`;
	// The batches change the folders, so only the conditions of the keys remain.
	const byKey = { ...plan, folders: [], all: [] };
	/** @type {Written} */
	const written = new Map();
	let [before, keysMax] = [0, 10_000];
	const report = (show = notify) => show(`Changed ${plural(written.size)}.`, () => undo(before, written));
	dialog({
		title: `${verb} ${subject}`,
		body: html`${problem(`${plural(steps.length)} with ${sizeText} do not fit into one revision. ${reason}`)}
			<p>You can write them in steps. Other clients then see the states in between,
				and a failure leaves only a part written.</p>`,
		confirm: "Write in steps",
		kind: "danger",
		async submit() {
			while (written.size < steps.length) {
				const batch = firstBatch(steps.slice(written.size, written.size + keysMax));
				try {
					const revision = await commit(byKey, batch);
					before ||= revision - 1;
					for (const entry of writtenBy(batch, revision)) written.set(...entry);
				} catch (error) {
					keysMax = error.status === 413 ? error.limit ?? batch.length >> 1 : keysMax;
					if (error.status === 413 && keysMax) continue;
					keysMax ||= 1;
					if (written.size) report();
					const text = `Stopped after ${number(written.size)} of ${plural(steps.length)}: ${error.message}`;
					throw Object.assign(new Error(text), { status: error.status });
				}
			}
			report(finish);
		},
	});
}

/** @param {Proposal} proposal */
export async function preview(proposal) {
	const { verb, subject, plan, undo, warning = "", shown = plan.all, finish = notify } = proposal;
	/** @type {Groups} */
	const groups = {};
	const leases = new Map();
	for (const step of shown) {
		const kind = await classify(step, leases);
		const group = /^(new|changed|deleted)/.test(kind) && step.conflict || kind;
		groups[group] ??= [];
		groups[group].push(step);
	}
	const { [OVERWRITTEN]: conflicts = [], ...rest } = groups;
	const ended = groups[ENDED] ?? [];
	const safe = ["new", "changed", "deleted"].flatMap(kind => groups[kind] ?? []);
	const steps = [...safe, ...conflicts];
	const [single] = shown.length === 1 && verb !== "Upload" ? [...steps, ...ended] : [];
	/** @type {Apply} */
	async function apply(others, { ttl = "" }) {
		for (const step of ended) step.ttl = ttl.trim();
		const chosen = [...ended.filter(step => step.ttl), ...others];
		if (!chosen.length) throw new Error("Enter a TTL.");
		try {
			const revision = await commit(plan, chosen);
			finish(`Changed ${plural(chosen.length)}.`, () => undo(revision - 1, writtenBy(chosen, revision)));
		} catch (error) {
			if (error.status !== 413 || chosen.length === 1) throw error;
			offerSteps(proposal, chosen, error.message);
		}
	}
	dialog({
		title: `${verb} ${subject}`,
		body: [
			problem(warning),
			problem(when(conflicts.length, `This also undoes later changes of ${plural(conflicts.length)}.`)),
			groupsView(conflicts.length ? { [OVERWRITTEN]: conflicts, ...rest } : rest),
			single && diffView(shownValue(single.from), shownValue(single.to)),
			when(ended.length, steps.length
				? ttlField(`New TTL for the ${plural(ended.length)} ${ENDED}`, "", "leave out these keys")
				: ttlField("New TTL")),
		],
		other: conflicts.length && safe.length
			? { text: "Skip these keys", action: fields => apply(safe, fields) }
			: undefined,
		confirm: steps.length || ended.length ? verb : "",
		kind: groups.deleted || conflicts.length || warning ? "danger" : "primary",
		submit: fields => apply(steps, fields),
	});
}
