// Shows a key, value or header as text or in hex.

import { h } from './dom.js';
import { bytes } from './format.js';
import { badge } from './widgets.js';

/** @typedef {import('./api.js').Payload} Payload */

const PREVIEW = 120;
const HEX_ROW = 16;
const GRAPHEMES = new Intl.Segmenter();

/** Indents JSON without parsing its numbers, which could round them. @param {string} text */
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') depth++;
    if (token === '}' || token === ']') depth--;
    if (/^[{[,]$/.test(token)) return token + newline();
    if (/^[}\]]$/.test(token)) return newline() + token;
    return token === ':' ? ': ' : token.trim();
  });
}

/** Indenting changes whitespace, so the stored text follows. @param {string} text */
function wholeText(text) {
  const readable = indented(text);
  const block = h('pre', { tabindex: 0 }, readable);
  return readable === text ? block
    : h('div', {}, block, h('p', { class: 'muted' }, 'As stored:'), h('code', { class: 'stored', tabindex: 0 }, text));
}

/** @param {Payload} payload */
function decode({ data, encoding }) {
  return encoding === 'base64' ? Array.from(atob(data), (byte) => byte.charCodeAt(0)) : [...new TextEncoder().encode(data)];
}

/** @param {number[]} raw */
function hex(raw) {
  return raw.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/** @param {number[]} raw */
function hexDump(raw) {
  return Array.from({ length: Math.ceil(raw.length / HEX_ROW) }, (_, index) => {
    const row = raw.slice(index * HEX_ROW, (index + 1) * HEX_ROW);
    const text = String.fromCharCode(...row).replace(/[^ -~]/g, '.');
    return `${(index * HEX_ROW).toString(16).padStart(4, '0')}  ${hex(row).padEnd(3 * HEX_ROW)} ${text}`;
  }).join('\n');
}

/** @param {Payload} payload @param {string} preview @param {Node | false} label @param {Node} whole */
function folded(payload, preview, label, whole) {
  return h('details', {},
    h('summary', {}, h('code', {}, `${preview}…`), label, badge('plain', bytes(payload.bytes))), whole,
    payload.truncated && h('p', { class: 'muted' }, 'Only the beginning is shown; ringfence consume prints all of it.'));
}

/** @param {Payload | null} payload @param {boolean} allHex otherwise only binary data is shown in hex */
export function showPayload(payload, allHex) {
  if (payload === null || payload.bytes === 0) return h('span', { class: 'muted' }, payload ? 'empty' : 'null');
  const { data, encoding, truncated } = payload;
  // Small integers are valid UTF-8, but text has no NUL.
  if (allHex || encoding === 'base64' || data.includes('\0')) {
    const [raw, label] = [decode(payload), !allHex && badge('plain', 'hex')];
    if (raw.length <= HEX_ROW) return h('span', {}, h('code', {}, hex(raw)), label);
    return folded(payload, hex(raw.slice(0, HEX_ROW)), label, h('pre', { class: 'hex', tabindex: 0 }, hexDump(raw)));
  }
  if (data.length <= PREVIEW && !data.includes('\n') && !truncated) return h('code', {}, data);
  // An emoji or an accented letter is kept whole.
  const cut = GRAPHEMES.segment(data).containing(PREVIEW)?.index;
  return folded(payload, data.slice(0, cut).replaceAll('\n', '↵'), false, wholeText(data));
}
