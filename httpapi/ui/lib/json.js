// JSON that keeps users' own values as text. JavaScript would change 1234567890123456789 and 10.0, and move the
// members with names such as "20" to the front.

/** The members of responses that hold a user's own JSON. `old` and `new` are the two sides of a change. */
const USERS_OWN = new Set(["args", "result", "old", "new"]);
const STRING = /"([^"\\]*(?:\\.[^"\\]*)*)"(\s*:)?/gs;

/** Valid JSON that is shown and sent as it was written. */
export class JsonText {
  constructor(text) {
    this.text = text;
  }
}

/** Return whether a value is a JSON object, and not a JsonText. */
export function isMap(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value) && !(value instanceof JsonText);
}

/** Parse a response. A user's own JSON becomes a JsonText, unless it is a scalar that JavaScript keeps. */
export function parseJson(text) {
  return withUsersText(parseExactly(text));
}

/** Like JSON.stringify, but insert the text of each JsonText. */
export function toJson(value) {
  if (value instanceof JsonText) return value.text;
  if (Array.isArray(value)) return `[${value.map(toJson).join(",")}]`;
  if (!isMap(value)) return JSON.stringify(value);
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${toJson(member)}`).join(",")}}`;
}

/** Like toJson, with a line for each member. */
export function formatJson(value) {
  return stringifyExactly(parseExactly(toJson(value)), 2);
}

/** Parse JSON without loss: each name gets a prefix, which keeps its place, and a number that would change stays raw. */
function parseExactly(text) {
  const keepSpelling = (_, value, { source }) => (typeof value === "number" && String(value) !== source ? JSON.rawJSON(source) : value);
  return JSON.parse(withNames(text, (name) => `_${name}`), keepSpelling);
}

function stringifyExactly(exact, indent) {
  return withNames(JSON.stringify(exact, null, indent), (name) => name.slice(1));
}

function withNames(text, change) {
  return text.replace(STRING, (string, content, colon) => (colon ? `"${change(content)}"${colon}` : string));
}

function withUsersText(exact) {
  if (JSON.isRawJSON(exact)) return Number(exact.rawJSON);
  if (Array.isArray(exact)) return exact.map(withUsersText);
  if (!isMap(exact)) return exact;
  const members = Object.entries(exact).map(([prefixed, member]) => {
    const name = prefixed.slice(1);
    const isText = USERS_OWN.has(name) && typeof member === "object" && member !== null;
    return [name, isText ? new JsonText(stringifyExactly(member)) : withUsersText(member)];
  });
  return Object.fromEntries(members);
}
