// Draws the epoch timeline: one lane per replica, on a shared offset axis.

import { Axis, placeLabels } from './axis.js';
import { h, svg } from './dom.js';
import { count, hasLeftDisk, plural, range } from './format.js';

/**
 * @typedef {import('./api.js').Log} Log @typedef {import('./api.js').Truncation} Truncation
 * @typedef {import('./api.js').Epoch & {older?: boolean, gone?: boolean}} Block an epoch, or all those before the ones shown
 * @typedef {import('./api.js').Replica & {blocks: Block[], truncations: Truncation[]}} Lane
 */

const MARGIN = 8;
const BAR = 30;
const TITLE = 30;
const TAIL = 24;
const GAP = 12;
const COLOURS = 6;
const TRUNCATIONS_SHOWN = 3;
/** From this width on, the names of the replicas have a column of their own. */
const WIDE = 760;
const NAMES = 130;

/** An upper estimate, in pixels. @param {string} text */
const textWidth = (text) => text.length * 7.4;
/** @param {number} room @param {string[]} texts longest first */
const fitting = (room, texts) => texts.find((text) => textWidth(text) + 4 <= room) ?? '';
/** @param {number} epoch */
const colour = (epoch) => `epoch-${Math.abs(epoch) % COLOURS}`;

/** @param {Log} log @param {number} oldest the first epoch with a block of its own @returns {Block[]} */
function blocks(log, oldest) {
  const shown = log.epochs.filter(({ epoch, end }) => epoch >= oldest && end >= log.log_start)
    .map((epoch) => ({ ...epoch, start: Math.max(epoch.start, log.log_start), gone: hasLeftDisk(epoch, log) }));
  const end = shown[0]?.start ?? log.log_end;
  return end > log.log_start ? [{ epoch: -1, start: log.log_start, end, older: true }, ...shown] : shown;
}

/** @param {import('./api.js').Epochs} data @param {number} width @returns {Lane[]} */
function lanesOf({ replicas, events }, width) {
  const epochs = [...new Set(replicas.flatMap(({ log }) => log?.epochs.map(({ epoch }) => epoch) ?? []))];
  const oldest = epochs.sort((a, b) => b - a)[Math.floor(width / 70)] ?? -1;
  const truncations = events.flatMap((event) => (event.kind === 'truncation' && event.from > event.to ? [event] : []));
  return replicas.map((replica) => ({
    ...replica,
    blocks: replica.log ? blocks(replica.log, oldest) : [],
    truncations: truncations.filter(({ broker }) => broker === replica.broker).slice(-TRUNCATIONS_SHOWN),
  }));
}

/** The offsets that the axis shows, most important first. @param {Lane[]} lanes */
function significant(lanes) {
  const logs = lanes.flatMap(({ log }) => log ?? []);
  return [...new Set([
    ...lanes.flatMap((lane) => lane.truncations.flatMap(({ to, from }) => [to, from])).reverse(),
    ...logs.flatMap((log) => [log.high_watermark, log.log_end, log.log_start, log.durable_end]),
    ...lanes.flatMap((lane) => lane.blocks.flatMap(({ start, end }) => [start, end])).reverse(),
  ])];
}

/** @param {Axis} axis @param {Block} block */
function drawBlock(axis, { epoch, start, end, older, gone }) {
  const { x, width } = axis.span(start, end, epoch);
  const name = older ? 'Older epochs' : `Epoch ${epoch}`;
  const short = older ? ['Older', '…'] : [`e${epoch}`, `${epoch}`];
  const none = gone ? 'no local records' : 'empty';
  const label = fitting(width, [`${name} · ${end > start ? plural(end - start, 'record') : none}`, name, ...short]);
  const kind = older ? 'older' : `${colour(epoch)}${end > start ? '' : ' vacant'}`;
  return svg('g', { class: `block ${kind}`, 'data-epoch': older ? null : epoch },
    svg('title', {}, `${name}: ${gone ? none : range(start, end)}`),
    svg('rect', { x: x + 0.5, width: Math.max(1, width - 1), height: BAR, rx: 4 }),
    svg('text', { x: x + width / 2, y: BAR / 2 + 4.5, 'text-anchor': 'middle' }, label));
}

/** @param {'watermark' | 'durable'} kind @param {number} x @param {string} title */
function marker(kind, x, title) {
  const shape = kind === 'watermark' ? `M${x} 0l-6 -9h12zv7` : `M${x} ${BAR}l-6 9h12zv-7`;
  return svg('path', { class: kind, d: shape }, svg('title', {}, title));
}

/** @param {Axis} axis @param {Lane} lane @param {number} left @param {number} right */
function drawLog(axis, { log, blocks: all, error }, left, right) {
  if (!log) {
    const text = fitting(right - left, [`No data: ${error}`, 'No data; see the table of replicas']);
    return [svg('rect', { class: 'absent', x: left, width: right - left, height: BAR, rx: 4 }),
      svg('text', { class: 'muted', x: left + 10, y: BAR / 2 + 4.5 }, text)];
  }
  const { high_watermark: watermark, durable_end: durable, log_end: end } = log;
  return [
    ...all.map((block) => drawBlock(axis, block)),
    end > watermark && svg('rect', { class: 'uncommitted', ...axis.span(watermark, end), y: BAR - 5, height: 5 },
      svg('title', {}, `Not committed yet: ${range(watermark, end)}`)),
    marker('watermark', axis.stop(watermark).left, `High watermark ${count(watermark)}`),
    marker('durable', axis.stop(durable).left, `Durable end ${count(durable)}`),
  ];
}

/** The removed range hangs below the log, whose offsets may hold other records by now.
 * @param {Axis} axis @param {Truncation} truncation @param {number} y @param {number} left @param {number} right */
function drawTruncation(axis, { from, to, epoch, committed_lost: lost, text }, y, left, right) {
  const { x, width } = axis.span(to, from);
  const [before, after] = [x - left - 8, right - x - width - 8];
  const what = `${plural(from - to, 'record')}${epoch === null ? '' : ` of epoch ${epoch}`} truncated`;
  const fate = { no: 'never committed', possibly: 'possibly committed', yes: 'although committed' }[lost];
  const room = Math.max(before, after);
  const labels = [`${what}, ${fate}`, what, `${count(from - to)} truncated`, 'truncated'];
  const inside = room < textWidth('truncated') + 4;
  const place = inside ? { x: x + width / 2, 'text-anchor': 'middle' }
    : before > after ? { x: x - 8, 'text-anchor': 'end' } : { x: x + width + 8, 'text-anchor': 'start' };
  return svg('g', { class: 'truncated', 'data-from': from, 'data-to': to },
    svg('title', {}, text),
    svg('path', { d: `M${x} 0V${y + 4}` }),
    svg('rect', { x, y, width, height: TAIL - 4, rx: 3, fill: 'url(#hatch)' }),
    svg('text', { ...place, y: y + 14.5 }, fitting(inside ? width : room, labels)));
}

/** @param {Axis} axis @param {Lane} lane @param {number} y @param {number} left @param {number} right */
function drawLane(axis, lane, y, left, right) {
  const beside = left > MARGIN;
  const role = lane.log?.fenced ? `${lane.role}, fenced` : lane.role;
  return svg('g', { class: 'lane', 'data-key': lane.broker, transform: `translate(0 ${y})` },
    svg('text', { x: beside ? 0 : left, y: beside ? 12 : -13 },
      svg('tspan', { class: 'broker' }, `Broker ${lane.broker}`),
      svg('tspan', { class: `role ${lane.role.replaceAll(' ', '-')}`, ...(beside ? { x: 0, dy: 16 } : { dx: 8 }) }, role)),
    drawLog(axis, lane, left, right),
    lane.truncations.map((truncation, row) => drawTruncation(axis, truncation, BAR + 10 + row * TAIL, left, right)));
}

/** @param {Axis} axis @param {number[]} offsets @param {number} y @param {number} width */
function drawAxis(axis, offsets, y, width) {
  const labels = placeLabels(offsets.map((offset) => {
    const [stop, text] = [axis.stop(offset), count(offset)];
    return { text, x: (stop.left + stop.right) / 2, width: textWidth(text) };
  }), width);
  const lines = axis.stops.map(({ left, right }) => `M${left} 4V${y}H${right}${right > left ? 'V4' : ''}`);
  return {
    height: labels.some(({ row }) => row > 0) ? 38 : 22,
    element: svg('g', { class: 'axis' }, svg('path', { d: lines.join('') }),
      labels.map(({ text, x, row }) => svg('text', { x, y: y + 16 + row * 16, 'text-anchor': 'middle' }, text))),
  };
}

/** @param {boolean} hasEmpty whether an empty epoch is shown */
function legend(hasEmpty) {
  /** @param {string} text @param {SVGElement} shape */
  const item = (text, shape) => h('li', {}, svg('svg', { width: 18, height: 12, 'aria-hidden': 'true' }, shape), text);
  return h('ul', { class: 'legend' },
    item('High watermark', svg('path', { class: 'watermark', d: 'M9 10l-6 -9h12z' })),
    item('Durable end', svg('path', { class: 'durable', d: 'M9 2l-6 9h12z' })),
    item('Not committed yet', svg('rect', { class: 'uncommitted', y: 4, width: 18, height: 5 })),
    item('Truncated', svg('g', { class: 'removed' }, svg('rect', { x: 1, y: 1, width: 16, height: 10, fill: 'url(#hatch)' }))),
    hasEmpty && item('Epoch without local records', svg('g', { class: 'older vacant' }, svg('rect', { x: 1, y: 1, width: 16, height: 10 }))),
    h('li', {}, 'The offset axis is not to scale'));
}

/** @param {import('./api.js').Epochs} data @param {number} width in pixels */
export function timeline(data, width) {
  const [left, right] = [width >= WIDE ? NAMES : MARGIN, width - MARGIN];
  const lanes = lanesOf(data, right - left);
  const offsets = significant(lanes);
  const empty = lanes.flatMap((lane) => lane.blocks.filter(({ start, end }) => start === end));
  const axis = new Axis(offsets, empty, left, right);
  let y = 0;
  const drawn = lanes.map((lane) => {
    const top = y + (width >= WIDE ? GAP + 2 : TITLE);
    y = top + BAR + GAP + lane.truncations.length * TAIL;
    return drawLane(axis, lane, top, left, right);
  });
  const { height, element } = drawAxis(axis, offsets, y + 4, width);
  const label = 'Leader epochs of each replica by offset. The table of replicas has the same data.';
  return h('figure', { class: 'timeline' },
    svg('svg', { id: 'timeline', viewBox: `0 0 ${width} ${y + 4 + height}`, role: 'img', 'aria-label': label },
      svg('pattern', { id: 'hatch', width: 6, height: 6, patternUnits: 'userSpaceOnUse', patternTransform: 'rotate(45)' },
        svg('rect', { width: 6, height: 6 }), svg('path', { d: 'M3 0v6' })),
      element, drawn),
    h('figcaption', {}, legend(empty.length > 0)));
}
