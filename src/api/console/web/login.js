// The password prompt. It opens over the hidden page, so that the same user keeps typed text.
import { logIn, logOut, session } from "./api.js";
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
	body: "Logging out discards unsaved text in all tabs of this console.",
	confirm: "Log out",
	submit: logOut,
});
