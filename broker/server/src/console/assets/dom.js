// Builds DOM nodes, and updates a page in place. Strings only ever become text nodes and attribute values.

/** @typedef {Node | string | number | null | false} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */
/** @typedef {Record<string, string | number | null>} Attributes */

// Control and format characters could hide or reorder text. Tab and newline are harmless, and emoji need the joiner.
// Persian and other scripts spell with the non-joiner; between Latin, Greek or Cyrillic letters it would only disguise a word.
const JOINING = String.raw`(?![\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}])[\p{L}\p{M}]`;
const INVISIBLE = new RegExp(String.raw`(?![\t\n\u200d]|(?<=${JOINING})\u200c|\u200c${JOINING})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]`, 'gu');

/** @param {string} text */
function visible(text) {
  return text.replace(INVISIBLE, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`);
}

/**
 * @template {Element} E
 * @param {E} element @param {Attributes} attributes @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null) element.setAttribute(name, String(value));
  }
  for (const child of children.flat(2)) {
    if (child instanceof Node) element.append(child);
    else if (child !== null && child !== false) element.append(visible(String(child)));
  }
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {...Child} children */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** @param {string} tag @param {Attributes} attributes @param {...Child} children */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/** @param {string} selector of an element in index.html */
export function find(selector) {
  const element = document.querySelector(selector);
  if (!(element instanceof HTMLElement)) throw new Error(`index.html has no ${selector}`);
  return element;
}

/**
 * Children by identity: their `data-key`, or else their position among the siblings of the same tag and key.
 * @param {Node} parent
 */
function identify(parent) {
  /** @type {Map<string, number>} */
  const seen = new Map();
  return new Map([...parent.childNodes].map((node) => {
    const kind = `${node.nodeName} ${node instanceof Element ? node.getAttribute('data-key') : ''}`;
    seen.set(kind, (seen.get(kind) ?? 0) + 1);
    return [`${seen.get(kind)} ${kind}`, node];
  }));
}

/** @param {Node} live @param {Node} wanted */
function patch(live, wanted) {
  if (!(live instanceof Element && wanted instanceof Element)) {
    if (live.nodeValue !== wanted.nodeValue) live.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of live.getAttributeNames()) {
    // The reader decides which <details> are open.
    if (name !== 'open' && !wanted.hasAttribute(name)) live.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (live.getAttribute(name) !== value) live.setAttribute(name, value);
  }
  morph(live, wanted);
}

/**
 * Gives `live` the children of `wanted`. Nodes that stay are reused, which keeps focus, selection and scroll position.
 * @param {Element} live @param {Element} wanted
 */
export function morph(live, wanted) {
  const [old, fresh] = [identify(live), identify(wanted)];
  for (const [identity, node] of old) {
    if (!fresh.has(identity)) node.remove();
  }
  let next = live.firstChild;
  for (const [identity, node] of fresh) {
    const kept = old.get(identity);
    if (kept) patch(kept, node);
    if (kept === next) next = kept.nextSibling;
    else live.insertBefore(kept ?? node, next);
  }
}
