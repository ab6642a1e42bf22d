// Opens the page that the address names after "#", and keeps it up to date.

import { clients, slowLog } from "./activity.js";
import { get, logIn, logOut } from "./api.js";
import { backups } from "./backups.js";
import { show } from "./bytes.js";
import { announce, button, h, replace, update } from "./dom.js";
import { events } from "./events.js";
import { group, streams } from "./groups.js";
import { indexes } from "./indexes.js";
import { key } from "./key.js";
import { keys } from "./keys.js";
import { topKeys } from "./largest.js";
import { login, loginLink } from "./login.js";
import { overview } from "./overview.js";
import { prompt } from "./prompt.js";
import { index } from "./query.js";

const PAGES = new Map(Object.entries({
  overview, events, backups, slow: slowLog, top: topKeys, clients, keys, key, streams, group, indexes, index, prompt, login,
}));
// The tab of each page that has none of its own.
const TABS = { key: "keys", group: "streams", index: "indexes" };
const REFRESH_MILLIS = 2000;

const [main, problem, account, live] = ["main", "#problem", "#account", "#live"].map((it) => document.querySelector(it));
const pause = () => new Promise((resolve) => setTimeout(resolve, REFRESH_MILLIS));
// Counts the pages that were opened. The work of an earlier page ends.
let opened = 0;

function showAccount(session) {
  const leave = () => logOut().catch((error) => announce(error.message)).then(() => open("h1"));
  replace(account, session.logged_in ? [show(session.user, 24), button("Log out", leave)] : loginLink());
}

// What a page gets: its parameters, the session, and functions that end with the page.
function context(parameters, focus) {
  const number = ++opened;
  // The newest error of each piece of work.
  const errors = new Map();
  const page = {
    parameters,
    isOpen: () => number === opened,
    show(title, ...content) {
      document.title = `${title} · Aryavarth`;
      replace(main, h("h1", { tabindex: -1 }, title), content);
      if (focus) main.querySelector(focus)?.focus();
    },
    async attempt(work, owner = "action") {
      await work().then(() => errors.delete(owner), (error) => errors.set(owner, error.message));
      if (page.isOpen()) update(problem, [...new Set(errors.values())].join(" "));
    },
    async live(work) {
      await page.attempt(work, work);
      for (await pause(); page.isOpen(); await pause()) {
        if (live.checked && !document.hidden) await page.attempt(work, work);
      }
    },
    async logInWithoutPassword() {
      await logIn(page.session.user, "");
      page.session.logged_in = true;
      showAccount(page.session);
    },
    go(hash, selector = "h1") {
      if (hash !== location.hash) history.pushState(null, "", hash);
      open(selector);
    },
  };
  return page;
}

// `focus` selects the element that gets the focus, so that a screen reader notices the new page.
async function open(focus) {
  const [wanted, query] = location.hash.slice(1).split("?");
  const name = PAGES.has(wanted) ? wanted : "overview";
  const page = context(Object.fromEntries(new URLSearchParams(query)), focus);
  for (const tab of document.querySelectorAll("nav a")) {
    tab.ariaCurrent = tab.hash === `#${TABS[name] ?? name}` ? "page" : null;
  }
  const loadSession = async () => (page.session = await get("api/session"));
  await page.attempt(loadSession);
  // While the server starts, only the overview has something to show.
  while (!page.session && name !== "overview" && page.isOpen()) {
    main.replaceChildren();
    await pause();
    await page.attempt(loadSession);
  }
  if (!page.isOpen()) return;
  // The overview reports its own errors.
  if (!page.session) await page.attempt(async () => {});
  showAccount(page.session ?? {});
  PAGES.get(name)(page);
}

addEventListener("hashchange", () => open("h1"));
// The link of the current page does not change the address, and opens the page again.
document.querySelector("nav").addEventListener("click", ({ target }) => target.hash === location.hash && open("h1"));
addEventListener("sessionend", () => {
  announce("The session has ended. Log in again.");
  open("h1");
});
document.getElementById("skip").addEventListener("click", () => main.querySelector("h1")?.focus());
open(null);
