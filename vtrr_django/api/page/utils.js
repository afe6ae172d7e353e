// The dashboard. All of its data, including each queue's state, comes from the HTTP API.
//
// Responses only become text nodes and plain attributes. The Content Security Policy
// blocks anything else, including style attributes.
"use strict";

const POLL_INTERVAL = 2_500; // milliseconds
const CHART_INTERVAL = 10_000; // Per-minute statistics change slowly.
const REQUEST_TIMEOUT = 15_000;
const MAX_TENANTS = 100;
const MAX_CHARTS = 6; // charts fetched per poll of the queue list
const REQUEUE_BATCH = 1_000; // the API's limit per request
const MAX_SERIES = 6; // tenants with their own colour
const TOP_BACKLOGS = 10; // tenants whose backlog is saved each minute
const STORAGE_KEY = "vtrr-secret";
const EMPTY = "–";

const $ = (id) => document.getElementById(id);
const site = document.querySelector("meta[name=vtrr]").dataset;

// -- elements ---------------------------------------------------------------------

const populate = (element, attributes, children) => {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
};

// Escape invisible and bidirectional characters, which could make two names look alike.
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Co}\p{Cs}\p{Zl}\p{Zp}\p{Zs}\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0]/gu;

const escapeInvisible = (text) => text.replace(INVISIBLE, (char, at) => {
  const before = text[at - 1] ?? "", isEdge = at === 0 || at + char.length === text.length;
  if (char === " ") return isEdge || before === " " ? "\u2423" : char;
  // Inside a word, joiners shape Persian letters and emoji.
  if (/[\u200c\u200d]/.test(char) && !isEdge && !/[\u200c\u200d]/.test(before)) return char;
  const code = char.codePointAt(0).toString(16);
  const [letter, digits] = code.length <= 2 ? ["x", 2] : code.length <= 4 ? ["u", 4] : ["U", 8];
  return `\\${letter}${code.padStart(digits, "0")}`;
});

const make = (tag, attributes = {}, ...children) =>
  populate(document.createElement(tag), attributes, children);

const draw = (tag, attributes = {}, ...children) =>
  populate(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

// Skip unchanged text, so that selections and screen readers aren't interrupted.
const setText = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

const setAttr = (element, name, value) => {
  if (value === null) element.removeAttribute(name);
  else if (element.getAttribute(name) !== value) element.setAttribute(name, value);
};

// -- formatting --------------------------------------------------------------------

const number = (value) =>
  value == null ? EMPTY : value.toLocaleString("en", { maximumFractionDigits: 3 });

const count = (value, what) => `${number(value)} ${what}${value === 1 ? "" : "s"}`;

const duration = (seconds) => {
  if (seconds == null) return EMPTY;
  if (seconds > 0 && seconds < 0.1) return `${seconds < 0.001 ? "< 1" : Math.round(seconds * 1000)} ms`;
  if (seconds < 120) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (minutes < 60) return `${minutes} min`;
  if (hours < 48) return `${hours} h ${minutes % 60} min`;
  return `${Math.floor(hours / 24)} d ${hours % 24} h`;
};

const clock = (time, seconds) =>
  new Date(time).toLocaleTimeString("en-GB", { timeStyle: seconds ? "medium" : "short" });

// The standalone server's statistics use Unix time.
const parseTime = (time) => (typeof time === "number" ? time * 1000 : Date.parse(time));

// Use the server's clock, because the browser's may be wrong.
const age = (time) => Math.max(0, (Date.now() + api.clockOffset - parseTime(time)) / 1000);

const keyName = (key) => key || '""';

// Isolate a name's text direction from the sentence around it.
const quoted = (text) => `\u2068${text.length > 60 ? `${text.slice(0, 59)}…` : text}\u2069`;
