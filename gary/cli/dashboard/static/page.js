// Shows the tree of elements that the server sends for the current page, and keeps it up to date.
// A node is a string, which is always text, or [tag, attributes, ...children].

const REFRESH_MS = 500;
const LOADING_MS = 100;
const TIMEOUT_MS = 4000;
const SVG_TAGS = new Set(["svg", "rect", "path", "text", "title"]);

const main = document.querySelector("main");
const followedTops = new WeakMap();
let request = new AbortController();
let timer;
let afterLoading = null;

function create(node) {
  if (typeof node === "string") return document.createTextNode(node);
  return SVG_TAGS.has(node[0])
    ? document.createElementNS("http://www.w3.org/2000/svg", node[0])
    : document.createElement(node[0]);
}

function identityOf(present) {
  return present.nodeType === Node.TEXT_NODE ? "" : `${present.localName} ${present.getAttribute("data-key") ?? ""}`;
}

// Elements are changed in place, so that the focus, the selection and scroll positions stay.
// One with a key stays with its item, wherever that moves.
function patchChildren(parent, nodes) {
  const unused = Map.groupBy(parent.childNodes, identityOf);
  const wanted = nodes.map((node) => {
    const identity = typeof node === "string" ? "" : `${node[0]} ${node[1]["data-key"] ?? ""}`;
    return unused.get(identity)?.shift() ?? create(node);
  });
  for (const present of [...unused.values()].flat()) present.remove();
  wanted.forEach((element, index) => {
    // Moving an element would take its focus, so the others make way.
    if (element.contains(document.activeElement)) {
      while (parent.childNodes[index] !== element) parent.childNodes[index].remove();
    } else if (parent.childNodes[index] !== element) {
      parent.insertBefore(element, parent.childNodes[index] ?? null);
    }
    patch(element, nodes[index]);
  });
}

function show(content) {
  const focused = document.activeElement;
  const heading = focused.closest("section")?.querySelector("h2");
  patchChildren(main, content);
  if (!focused.isConnected) (heading?.isConnected ? heading : main.querySelector("h1")).focus({ preventScroll: true });
}

function patch(element, node) {
  if (typeof node === "string") {
    if (element.data !== node) element.data = node;
    return;
  }
  const [, attributes, ...children] = node;
  for (const name of element.getAttributeNames()) if (!(name in attributes)) element.removeAttribute(name);
  for (const [name, value] of Object.entries(attributes)) {
    if (element.getAttribute(name) !== value) element.setAttribute(name, value);
  }
  const isConsole = attributes.class === "console";
  // New lines push old ones out, so a console stands still while the user has scrolled up.
  if (isConsole && isScrolledUp(element)) {
    element.setAttribute("data-paused", "");
    return;
  }
  patchChildren(element, children);
  if (isConsole) {
    element.scrollTop = element.scrollHeight;
    followedTops.set(element, element.scrollTop);
  }
}

// A narrower window also moves the end out of sight, but not the position up.
function isScrolledUp(element) {
  const isAtEnd = element.scrollTop + element.clientHeight >= element.scrollHeight - 4;
  return !isAtEnd && element.scrollTop < followedTops.get(element);
}

function setText(id, text) {
  const element = document.getElementById(id);
  if (element.textContent !== text) element.textContent = text;
}

function setStale(text) {
  setText("stale", text);
  document.body.classList.toggle("stale", text !== "");
}

async function refresh() {
  clearTimeout(timer);
  request.abort();
  const { signal } = (request = new AbortController());
  let delay = REFRESH_MS;
  try {
    const response = await fetch(`view/${location.hash.slice(2)}`, {
      signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
    });
    if (!response.ok) throw new Error(await response.text());
    const page = await response.json();
    document.title = `${page.title} · Gary`;
    show(page.content);
    setText("source", page.from && `through ${page.from}`);
    setStale(page.stale);
    afterLoading?.();
    afterLoading = null;
    if (page.loading) delay = LOADING_MS;
  } catch (error) {
    if (signal.aborted) return;
    setStale(`Stale: 'gary dashboard' does not answer (${error.message})`);
  }
  if (!document.hidden) timer = setTimeout(refresh, delay);
}

function markCurrentPage() {
  for (const link of document.querySelectorAll("header a")) {
    link.ariaCurrent = link.hash === (location.hash || "#/") ? "page" : null;
  }
}

async function copy(button) {
  try {
    await navigator.clipboard.writeText(button.dataset.copy);
    setText("copied", `Copied: ${button.dataset.copy}`);
  } catch {
    getSelection().selectAllChildren(button.previousSibling);
    setText("copied", "The browser has refused to copy. The command is selected.");
  }
  setTimeout(() => setText("copied", ""), 3000);
}

document.addEventListener("click", ({ target }) => {
  if (target.dataset.copy) copy(target);
  if (target.dataset.scroll) {
    afterLoading = () => main.querySelector(`[data-key="${target.dataset.scroll}"]`)?.scrollIntoView();
  }
});
addEventListener("hashchange", () => {
  afterLoading ??= () => {
    main.querySelector("h1").focus();
    scrollTo(0, 0);
  };
  for (const console of main.querySelectorAll(".console")) console.replaceChildren();
  markCurrentPage();
  refresh();
});
document.addEventListener("visibilitychange", refresh);
markCurrentPage();
refresh();
