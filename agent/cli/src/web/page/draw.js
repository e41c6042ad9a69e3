// Builds the page's DOM from the view. Strings become text nodes and attributes, never HTML.

import { clock, day, span, zone } from "./time.js";

// Creates an element. Attributes and children that are `null` are omitted.
function make(name, attributes, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== null) element.setAttribute(key, value);
  }
  element.append(...children.flat().filter((child) => child !== null));
  return element;
}

// Updates the children of `parent` to match `wanted`. Unchanged nodes keep their focus and selection.
export function patch(parent, wanted) {
  wanted.forEach((fresh, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(fresh);
    else if (old.nodeName !== fresh.nodeName) old.replaceWith(fresh);
    else if (old.nodeType === Node.TEXT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
    } else {
      patchAttributes(old, fresh);
      patch(old, [...fresh.childNodes]);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function patchAttributes(old, fresh) {
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
}

// `state` is that of main.js. Its times are in seconds, by the node's clock.
export function page(state) {
  const { view, isStale } = state;
  const head = isStale ? staleHeader(state) : verdict(view);
  const body = [
    make("header", { class: head.mark },
      make("p", { class: "where" },
        make("span", {}, view ? `Cluster ${view.cluster}, seen from ${view.node}` : "xbeat"),
        isStale ? null : make("span", {}, `as of ${clock(state.at)}`)),
      make("h1", {}, headline(head.title)),
      head.note ? make("p", { class: "note" }, head.note) : null),
    make("main", {},
      problems(head.problems, state),
      view ? overview(state) : null),
    make("footer", {},
      make("p", {}, "This page changes nothing. Type commands on a node, as root."),
      make("p", {}, `Times are in ${zone()}.`)),
  ];
  const title = view ? `${head.short} – ${view.cluster}` : head.short;
  return { body, title, liveText: head.short, mark: head.mark };
}

// Lets the headline wrap after commas.
function headline(title) {
  const parts = title.split(", ");
  const last = parts.pop();
  return [...parts.flatMap((part) => [make("span", {}, `${part},`), " "]), make("span", {}, last)];
}

function verdict({ mark, verdict, problems }) {
  const note = mark === "good" ? "Each group is served, and the next failure is survived." : null;
  return { mark, title: verdict, short: verdict, note, problems };
}

// Returns the header for a view that is stale or missing.
function staleHeader({ view, now, at, agentProblem, isReachable }) {
  const text = isReachable
    ? "The agent does not answer."
    : "This page does not reach `xbeat web`. Look whether you are connected, and whether it still runs.";
  return {
    mark: "unknown",
    title: view ? `No news for ${span(now - at)}` : "No answer",
    short: "No news",
    note: view ? `Last known, at ${clock(at)}: ${view.verdict}` : null,
    problems: [(isReachable && agentProblem) || { text, commands: [] }],
  };
}

function problems(list, state) {
  if (list.length === 0) return null;
  const item = ({ text, commands }) =>
    make("li", {}, make("p", {}, withCode(text)), commands.map((entry) => copyableCommand(entry, state)));
  return make("ol", { class: "problems", "aria-label": "Problems" }, list.map(item));
}

// Renders text in backticks as code.
function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 ? make("code", {}, part) : part));
}

function copyableCommand({ command, place: runOn }, { copied }) {
  const isCopied = copied?.command === command;
  return make("div", { class: "command" },
    runOn ? make("span", {}, runOn) : null,
    make("code", {}, command),
    make("button", { type: "button", "data-command": command, "aria-label": isCopied ? null : `Copy ${command}` },
      isCopied ? "Copied" : "Copy"));
}

function overview(state) {
  const { view, isStale, at } = state;
  const rows = (list, kind) => make("ul", { class: `rows ${kind}` }, list.map((entry) => row(entry, state)));
  return make("div", { class: isStale ? "old" : null },
    isStale ? make("p", { class: "as-of" }, `What follows was so at ${clock(at)}.`) : null,
    isStale ? problems(view.problems, state) : null,
    section("Groups", view.groups.length > 0 ? rows(view.groups, "groups") : make("p", {}, "There are none.")),
    section("Nodes", rows(view.nodes, "nodes")),
    section("Failovers",
      make("ol", { class: "moves" }, view.moves.map((entry) => move(entry, state))),
      view.moves_note ? make("p", {}, withCode(view.moves_note)) : null));
}

const section = (title, ...content) => make("section", {}, make("h2", {}, title), make("div", {}, content));

function row({ name, role, mark, state: text, time, facts }, state) {
  return make("li", { class: mark },
    make("h3", {}, name, role ? make("small", {}, ` ${role}`) : null),
    make("p", {}, text, time ? ` ${since(time, state)}` : null),
    make("dl", {}, facts.map(fact)));
}

// Durations stop advancing while the view is stale, because the state may have changed.
function since(time, { isStale, at, now }) {
  const then = isStale ? at : now;
  return time.for === undefined ? `${span(then - time.ago)} ago` : `for ${span(then - time.for)}`;
}

function fact({ name, is_long: isLong, items }) {
  const value = ({ mark, text }) => make("dd", { class: mark }, text);
  return make("div", { class: isLong ? "long" : null }, make("dt", {}, name), items.map(value));
}

function move({ at, mark, groups, way, outage, accuracy, why }, { now }) {
  const date = day(at, now);
  return make("li", { class: mark },
    make("time", { datetime: new Date(at * 1000).toISOString() },
      make("b", {}, clock(at)), date ? ` ${date}` : ` ${span(now - at)} ago`),
    make("div", {}, make("h3", {}, `${groups.join(", ")} ${way}`), make("p", {}, withCode(why))),
    make("p", { class: "outage" }, outage ? [make("b", {}, outage), `${accuracy} without service`] : null));
}
