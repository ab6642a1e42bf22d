// Creates and updates elements. Text always becomes text nodes, and is never parsed as HTML.

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  for (const child of present(children)) element.append(child);
  return element;
}

const present = (children) => children.flat(Infinity).filter((it) => it !== false && it != null);

export const h = (tag, attributes, ...children) =>
  fill(document.createElement(tag), attributes, children);

export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

export const replace = (parent, ...children) => parent.replaceChildren(...present(children));

// Changes only what differs, so that focus, selection and scroll position stay. Elements that are
// kept also keep their old listeners.
export const update = (parent, ...children) => patch(parent, h("div", null, children));

function patch(old, fresh) {
  const children = [...fresh.childNodes];
  while (old.childNodes.length > children.length) old.lastChild.remove();
  children.forEach((child, at) => {
    const kept = old.childNodes[at];
    if (!kept) return old.append(child);
    if (kept.nodeName !== child.nodeName) return kept.replaceWith(child);
    if (kept.isEqualNode(child)) return;
    if (kept.nodeType === Node.TEXT_NODE) return void (kept.data = child.data);
    for (const name of kept.getAttributeNames()) {
      if (!child.hasAttribute(name) && name !== "open") kept.removeAttribute(name);
    }
    for (const { name, value } of child.attributes) kept.setAttribute(name, value);
    patch(kept, child);
  });
}

// A column is a title; one that begins with ">" has numbers, one with "*" has long text.
export function table(label, columns, rows, empty) {
  if (rows.length === 0) return note(empty);
  const kinds = columns.map((title) => ({ ">": "number", "*": "wide" })[title[0]]);
  const titles = columns.map((title) => title.replace(/^[>*]/, ""));
  // The roles are explicit, as browsers drop them when a phone shows each row as a block.
  const head = (title, at) => h("th", { role: "columnheader", class: kinds[at] }, title);
  const cell = (content, at) =>
    h("td", { role: "cell", class: kinds[at], "data-title": titles[at] }, content !== "" && content);
  return h("table", { role: "table", "aria-label": label },
    h("thead", null, h("tr", { role: "row" }, titles.map(head))),
    h("tbody", null, rows.map((row) => h("tr", { role: "row" }, row.map(cell)))));
}

export const note = (...text) => h("p", { class: "note" }, text);

export const badge = (text, tone) => h("span", { class: `badge ${tone ?? ""}` }, text);

export const button = (text, onclick, attributes) =>
  h("button", { type: "button", onclick, ...attributes }, text);

export const field = (label, control) => h("label", { class: "field" }, h("span", null, label), control);

export const select = (values, chosen) =>
  h("select", null, values.map((value) => h("option", { selected: `${value}` === `${chosen}` }, value)));

export const facts = (pairs) =>
  h("dl", { class: "facts" }, pairs.map(([name, value, detail]) =>
    h("div", null, h("dt", null, name), h("dd", null, value, detail && h("small", null, detail)))));

export const link = (page, parameters) => `#${page}?${new URLSearchParams(parameters)}`;

let noticeTimer;

// Confirms an action, also to screen readers.
export function announce(text) {
  const notice = document.getElementById("notice");
  notice.textContent = text;
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => (notice.textContent = ""), 5000);
}

// A form that shows the error of `submit`, and ignores a second click while it runs.
export function form(attributes, content, actions, submit) {
  const problem = h("p", { class: "error", role: "alert" });
  let isBusy = false;
  const onsubmit = async (event) => {
    event.preventDefault();
    if (isBusy) return;
    [isBusy, problem.textContent] = [true, ""];
    await submit().catch((error) => (problem.textContent = error.message));
    isBusy = false;
  };
  return h("form", { ...attributes, onsubmit }, content, problem, h("div", { class: "actions" }, actions));
}

// Shows a modal form. Resolves to whether `submit` has succeeded.
export function ask({ title, content, verb, tone = "primary" }, submit) {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" });
  const actions = [button("Cancel", () => dialog.close()), h("button", { class: tone }, verb)];
  const heading = h("h2", { id: "dialog-title" }, title);
  dialog.append(form(null, [heading, content], actions, () => submit().then(() => dialog.close("done"))));
  return showDialog(dialog).then(() => dialog.returnValue === "done");
}

// Resolves when the dialog has closed.
export function showDialog(dialog) {
  document.querySelector("main").append(dialog);
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.remove())));
}
