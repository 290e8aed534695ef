// Dialogs, notices and other elements that several screens use.
import { html, render } from "./vendor/lit-html.js";
import { commands, curlLogin, session } from "./api.js";
import { markedText, nameView, titleText, valueText, withNames } from "./bidi.js";
import { collapse, diff, mark } from "./diff.js";
import { label, number, toBytes } from "./format.js";
import { points } from "./spark.js";
import { app, link, redraw, reload, route } from "./state.js";
import { localTime } from "./time.js";
import { folderOf, prefixEnd } from "./tree.js";

export { html, render };

/** @type {Find} */
export const find = selector => document.querySelector(selector);

/** @type {When} */
export const when = (condition, content) => condition ? content : "";

/** Reports a result, and reloads the view. @type {Notify} */
export function notify(text, undo) {
	app.notice = { text, undo };
	reload();
}

/** Returns an event handler that shows the errors of an action. @param {Action} action */
export const handler = action => async () => {
	try {
		await action();
	} catch (error) {
		const body = html`<p>${withNames(error.message)}</p>`;
		if (error.name !== "AbortError") dialog({ title: "The action failed", body });
	}
	redraw();
};

/** @type {Button} */
export const button = (text, action, kind = "") =>
	html`<button type="button" class=${kind} @click=${handler(action)}>${text}</button>`;

/** @type {Field} */
export const field = (text, name, type = "text", value = "") =>
	html`<label><span>${withNames(text)}</span>
		<input name=${name} type=${type} value=${value} required autocapitalize="off"></label>`;

/** The member checks the TTL. The field is optional if `placeholder` says what an empty one means. @type {TtlField} */
export const ttlField = (text, value = "", placeholder = "") => html`<label>${text}, such as 30s or 1h30m
	<input name="ttl" value=${value} placeholder=${placeholder} ?required=${!placeholder} autocapitalize="off"></label>`;

/** Imports a module that does not load at the start. @param {string} name */
export const importScript = name => import(`./${name}.js`).catch(() => {
	// Browsers do not repeat a failed import.
	throw new Error("Its script did not arrive. Reload the page.");
});

/** Shows a modal form until it is canceled or `submit` succeeds. @param {Dialog} options */
export function dialog({ title, body, confirm, submit, kind = "primary", cancel = "Cancel", other }) {
	const element = document.body.appendChild(document.createElement("dialog"));
	let isBusy = false;
	let isStale = false;
	async function run(action = submit) {
		if (isBusy) return;
		isBusy = true;
		draw();
		try {
			await action?.(Object.fromEntries(new FormData(element.querySelector("form") ?? undefined)));
			element.close();
		} catch (error) {
			isBusy = false;
			// After a failed condition, the same write would fail again.
			isStale = error.status === 412;
			draw(error.message);
			if (!element.open) notify(`${title} failed. ${error.message}`);
		}
	}
	const draw = (error = "") => render(html`<form aria-busy=${isBusy}>
		<h2>${withNames(title)}</h2>${body}${problem(error)}
		<footer>
			${cancel && button(confirm ? cancel : "Close", () => isBusy || element.close())}
			${other && when(!isStale, button(other.text, () => run(other.action)))}
			${confirm && html`<button class=${kind} ?disabled=${isStale}>${confirm}</button>`}
		</footer>
	</form>`, element);
	element.ariaLabel = title;
	element.oncancel = () => !isBusy;
	element.onsubmit = () => run();
	draw();
	element.showModal();
	return new Promise(resolve => element.onclose = resolve).then(() => element.remove());
}

/** @param {unknown} text */
export const problem = text => text && html`<p class="problem" role="alert">${withNames(text)}</p>`;

/** @type {Empty} */
export const empty = (title, text, action) =>
	html`<div class="empty"><h2>${title}</h2><p>${withNames(text)}</p>${action}</div>`;

/** @param {unknown} content */
export const code = content => html`<pre tabindex="0">${content}</pre>`;

/** A quota that refuses a tenant does its job. @param {Finding[]} findings */
export const isUnhealthy = findings => findings.some(({ code }) => code !== "quota_exceeded");

/** @param {Finding} finding */
export const findingView = ({ severity, sentence, evidence, advice }) => html`<section class="card tile">
	<h2><i class="tag ${severity === "critical" ? "delete" : "caution"}">${severity}</i> ${withNames(sentence)}</h2>
	${code(evidence.map(line => [withNames(line), "\n"]))}<div><b>What to do:</b> ${withNames(advice)}</div>
</section>`;

/** Renders up to 1,000 items. @type {Limited} */
export const limited = (items, view) =>
	[items.slice(0, 1000).map(view), when(items.length > 1000, `and ${number(items.length - 1000)} more`)];

/** @param {string[]} parts */
const diffLineView = parts => html`<div data-sign=${parts[0][0]}>${markedText(parts)}</div>`;

export const diffView = (before = "", after = "") => before === after
	? html`<p>The value is ${after ? "the same" : "empty"}.</p>`
	: code(limited(mark(collapse(diff(before, after))), diffLineView));

/** Shows the result of `summary`. Only the old side is cut off if space is short. @param {string[]} sides */
export const summaryView = ([first, second]) => second === undefined
	? valueText(first)
	: html`<span class="old">${valueText(first)}</span> <span class="new">→ ${valueText(second)}</span>`;

/** Shows texts with commas between them. @param {unknown[]} items */
export const listView = items => items.map((item, i) => [when(i, ", "), item]);

/** @param {number[]} values */
export const spark = values => html`<svg viewBox="0 0 100 20" preserveAspectRatio="none" aria-hidden="true">
	<polyline points=${points(values)}/>
</svg>`;

/** Shows a time of the store in the viewer's zone, and its exact value on hover. */
export const timeView = (time = "") =>
	localTime(time) && html`<time datetime=${time} title=${time}>${localTime(time)}</time>`;

/** Shows when, by whom and with which program a change was made, as far as it is known. @param {Stamp} stamp */
export const stampView = ({ time, user = "" } = {}, manager = "") => html`<small class="stamp">${timeView(time)}
	${user && html`<bdi title=${titleText(label(toBytes(user)))}>by ${nameView(toBytes(user))}</bdi>`}
	${manager && html`<bdi title="Latest field manager">via ${manager}</bdi>`}</small>`;

/** @param {Bytes} key */
export const keyLink = key => html`<a href=${link({ folder: folderOf(key), key })}>${nameView(key)}</a>`;

/** @param {Grant} grant */
export function grantView({ type, start, end }, screen = "keys") {
	const verb = { READ: "reads", WRITE: "writes" }[type] ?? "reads and writes";
	const keys = end === prefixEnd(start)
		? html`<a href=${link({ screen, folder: start })}>${nameView(start) || "all keys"}</a>`
		: [keyLink(start), end && (end === "\0" ? " and all later keys" : [" up to ", nameView(end)])];
	return html`<div>${verb} ${keys}</div>`;
}

/** @param {User} user */
export const accessView = ({ name, grants }) => empty("Your parts of the store",
	`${name || "This user"} cannot list this folder.`, grants.map(grant => grantView(grant, route.screen)));

/** @param {string} screen */
export const needsRootView = screen => html`<div class="empty">
	<h1>${screen} needs the role root</h1><p>${withNames(session.user) || "This user"} does not have this role.</p>
</div>`;

export function breadcrumbs() {
	const names = ["", ...route.folder.match(/[^/]*\/|.+/gs) ?? []];
	const url = (i = 0) => link({ screen: route.screen, folder: names.slice(0, i + 1).join("") });
	const links = names.map((name, i) => html`<a href=${url(i)}>${nameView(name) || "store"}</a>`);
	return html`<h1 class="path">${links}</h1>`;
}

const tokenView = () => when(session.token,
	html`<p>$TOKEN is the token of a login. To set it, run this first, with your password:</p>${code(curlLogin())}`);

/** `list` returns the commands. By default, they repeat the reads of the view. @param {() => string[]} list */
export const curlButton = (list = () => [...commands.values()]) => button("As curl",
	() => dialog({ title: "This view as curl commands", body: [list().map(code), tokenView()] }), "quiet");

/** @type {Download} */
export function download(name, data) {
	const href = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
	Object.assign(document.createElement("a"), { href, download: name }).click();
	URL.revokeObjectURL(href);
}

/** Tells screen readers about a change, at most once in 5 s. @param {WatchEvent[]} events */
export function announce([{ kv }]) {
	if (app.announcement) return;
	app.announcement = `${label(atob(kv.key))} changed in revision ${kv.mod_revision}.`;
	setTimeout(() => app.announcement = "", 5000);
}
