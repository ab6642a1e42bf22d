// The login form, and the notes that lead to it.

import { logIn } from "./api.js";
import { fromText } from "./bytes.js";
import { field, form, h, link, note } from "./dom.js";

export const loginLink = () =>
  h("a", { href: location.hash.startsWith("#login") ? location.hash : link("login", { next: location.hash.slice(1) }) }, "Log in");

export const needsLogin = () => note(loginLink(), " to change keys.");

export const needsPermission = (page, what, command) => h("p", { class: "hint" },
  page.session.user === null ? [loginLink(), ` to see ${what}.`] : `To see ${what}, the user needs permission for ${command}.`);

export function login(page) {
  const user = h("input", { value: "default", autocomplete: "username", autocapitalize: "none", required: true });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const content = [
    note("Use a user of this server. The console has the permissions of that user."),
    !isSecureContext && h("p", { class: "hint" }, "This connection is not encrypted: others on the network can read the password."),
    field("User", user), field("Password", password),
    page.session.user !== null && !page.session.logged_in && note("The user default needs no password."),
  ];
  page.show("Log in", form({ class: "card login" }, content, h("button", { class: "primary" }, "Log in"), async () => {
    await logIn(fromText(user.value), fromText(password.value));
    page.go(`#${page.parameters.next ?? ""}`);
  }));
}
