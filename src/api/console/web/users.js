// The Users screen: users, roles and their permissions.
import { logIn, read, session, tolerate, write } from "./api.js";
import { withNames } from "./bidi.js";
import { toBytes } from "./format.js";
import { base, canWrite, navigate, redraw } from "./state.js";
import { readGrants, readUser } from "./store.js";
import { covers } from "./tree.js";
import { button, code, curlButton, dialog, field, grantView, html, listView, notify, when } from "./ui.js";

const ADD_USER = ["role add app", "role grant app readwrite app/", "user add alice", "user grant alice app"];

export const isPolled = true;
/** @type {UsersData} */
let data;
let testedKey = "";

export const enter = () => data = undefined;

export async function load() {
	const { enabled, authRevision } = await read("/v3/auth/status", {});
	const version = [enabled, authRevision, session.user].join();
	if (data?.version === version) return;
	// Only root may list users and roles. Other users see their own.
	const { users: names = [] } = await read("/v3/auth/user/list", {}).catch(tolerate(403)) ?? { users: [session.user] };
	const users = await Promise.all(names.map(readUser));
	/** @type {{roles?: string[]}} */
	const listed = await read("/v3/auth/role/list", {}).catch(tolerate(403)) ?? users[0];
	const roles = await Promise.all(listed.roles?.map(async name => ({ name, grants: await readGrants(name) })) ?? []);
	data = { enabled, version, users, roles };
}

// The server cannot check a password while authentication is off. Setting it guarantees that root can log in.
function enableAuthentication() {
	const hasRoot = data?.users.some(user => user.name === "root");
	dialog({
		title: "Turn on authentication",
		body: html`<p>This ${hasRoot ? "sets the password of" : "creates"} the user root.
			Clients without a login are refused from then on.</p>
			${field("Password of root", "password", "password")}${field("Repeat the password", "repeated", "password")}`,
		confirm: "Turn on",
		async submit({ password, repeated }) {
			if (password !== repeated) throw new Error("The passwords differ.");
			await write(`/v3/auth/user/${hasRoot ? "changepw" : "add"}`, { name: "root", password });
			await write("/v3/auth/user/grant", { user: "root", role: "root" });
			await write("/v3/auth/enable");
			await logIn("root", password);
			// Closes the password prompt, if a concurrent read has opened it.
			navigate(location.href, true);
			notify("You are logged in as root.");
		},
	});
}

/** @param {Grant[]} grants */
function accessTag(grants) {
	const allowed = ["read", "write"].filter(action =>
		grants.some(grant => grant.type.includes(action.toUpperCase()) && covers(grant, toBytes(testedKey))));
	return html`<i class="tag ${when(allowed.length, "put")}">${allowed.join(" and ") || "no access"}</i>`;
}

/** @param {User} userOrRole */
const rowView = ({ name, roles, grants }) => html`<li>
	<div><b>${withNames(name)}</b>
		<p>${roles && ["roles: ", roles.length ? listView(roles.map(withNames)) : "none"]}</p></div>
	<div>${grants.length ? grants.map(grant => grantView(grant)) : "no permissions"}</div>
	<div>${testedKey && accessTag(grants)}</div>
</li>`;

/** @param {FieldEvent} event */
function onInput({ target }) {
	testedKey = target.value;
	redraw();
}

export const view = () => data && html`<div class="page">
	<div class="bar">
		<h1>Users</h1>
		<p>Authentication is ${data.enabled ? "on" : "off: every client can do everything"}.</p>
		${curlButton()}${when(!data.enabled && canWrite(), button("Turn on…", enableAuthentication, "primary"))}
	</div>
	<label class="bar">What can each user do with
		<input placeholder="a key" .value=${testedKey} @input=${onInput}></label>
	<ul class="card table" data-empty="No users.">${data.users.map(rowView)}</ul>
	<h2>Roles</h2>
	<ul class="card table" data-empty="No roles.">${data.roles.map(rowView)}</ul>
	<h2>Add a user</h2>
	<p>These commands add the user alice, who may read and write app/.
		${when(data.enabled, "They need the role root, so add --user root to each.")}</p>
	${code(ADD_USER.map(words => `revgate ${words} --endpoint ${location.origin}${base}`).join("\n"))}
</div>`;
