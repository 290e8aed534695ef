// The password prompt. It opens over the page, so that typed text is kept.
import { logIn, session } from "./api.js";
import { dialog, field } from "./ui.js";

/** @type {Promise<void> | null} */
let pending = null;

/** Opens one prompt for all requests that wait for a token. */
export const promptLogin = () => pending ??= dialog({
	title: session.user ? "Your login has expired" : "Log in",
	body: [field("User", "user", "text", session.user), field("Password", "password", "password")],
	confirm: "Log in",
	cancel: "",
	submit: ({ user, password }) => logIn(user, password),
}).finally(() => pending = null);

export const promptLogout = () => dialog({
	title: `Logged in as ${session.user}`,
	confirm: "Log out",
	submit() {
		sessionStorage.clear();
		location.reload();
	},
});
