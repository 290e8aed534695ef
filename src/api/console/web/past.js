// The earlier state that a view shows. A time in the URL is resolved to a revision before any key is read.
import { read, tolerate } from "./api.js";
import { number, plural, toQuery } from "./format.js";
import { app, here, navigate, redraw, route } from "./state.js";
import { readStamps } from "./store.js";
import { parseTime, ZONE } from "./time.js";
import { dialog, field, html, timeView, when } from "./ui.js";

/** A larger distance between two revisions comes from the jump of a restore, and is no number of changes. */
const JUMP_REVISIONS_MIN = 1e9;

/** The latest earlier state that was looked up. @type {Moment} */
let known = { at: "", revision: 0 };

/** Returns the newest revision that is not later than a time. @type {ReadMoment} */
async function readMoment(at) {
	const { revision, time } = await read(`/revision${toQuery({ at })}`).catch(error => {
		if (error.status === 404) throw new Error("This member keeps no times. Use a revision, or upgrade the member.");
		if (error.status !== 410) throw error;
		throw new Error(`A compaction has removed the history at this time. The oldest revision is ${error.oldest}.`);
	});
	// A duration would select another revision whenever the URL is opened.
	return { at: at.startsWith("-") ? "" : at, revision, time };
}

/** Resolves the text of `momentField`. @type {ReadMoment} */
export async function parseMoment(input) {
	const text = input.trim();
	if (!/^\d+(,\d{3})*$/.test(text)) return readMoment(parseTime(text));
	const revision = Number(text.replaceAll(",", ""));
	if (revision < 1) throw new Error("The first revision is 1.");
	return { at: "", revision };
}

export const momentField = () => [
	field("Revision or time", "moment"),
	html`<small>A revision up to ${app.revision}, a time in ${ZONE} such as 09:30 or 2026-12-25 09:30:15,
		a time in RFC 3339, or a duration such as -10m.</small>`,
];

export const promptMoment = () => dialog({
	title: "Show an earlier state",
	body: momentField(),
	confirm: "Show",
	async submit({ moment }) {
		known = await parseMoment(moment);
		const { at, revision } = known;
		navigate(here({ at, revision, mode: "", version: 0, since: 0, until: 0 }));
	},
});

/** Sets the revision of a route with a time, if this time is already resolved. */
export function enter() {
	if (route.at) route.revision = route.at === known.at ? known.revision : 0;
}

export const isUnresolved = () => Boolean(route.at) && !route.revision;

/** Replaces the screen until the time is resolved, so that current keys never appear as earlier ones. */
export const resolver = {
	async load() {
		known = await readMoment(route.at);
		const { at, revision } = known;
		navigate(here({ at, revision }), true);
	},
	view: () => "",
};

/** Looks up the time of the shown revision. Only a watch reports it, so the user must be able to read a changed key. */
export async function loadTime({ folder, revision } = route) {
	if (revision < 2 || revision === known.revision && known.time) return;
	const stampsIn = (prefix = "") => readStamps(prefix, revision, revision);
	// The screen reports its own errors, and the banner is correct without a time.
	const stamps = await stampsIn().catch(tolerate(403)).then(stamps => stamps ?? stampsIn(folder)).catch(() => null);
	if (!stamps || revision !== route.revision) return;
	known = { at: route.at, revision, time: stamps.get(revision)?.time };
	redraw();
}

function revisionView({ revision } = route) {
	const time = revision === known.revision && known.time;
	const changes = Math.max(0, app.revision - revision);
	return html`revision ${number(revision)}${time ? html`, written ${timeView(time)}` : ""}${
		when(changes < JUMP_REVISIONS_MIN, ` · ${plural(changes, "change")} since`)}`;
}

export const bannerView = ({ at, revision } = route) => html`<div class="banner">
	Keys at ${when(at, [revision ? timeView(at) || at : at, when(revision, " · ")])}${when(revision, revisionView())} ·
	<a href=${here({ at: "", revision: 0 })}>back to current</a>
</div>`;
