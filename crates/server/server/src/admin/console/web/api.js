// Requests to the admin endpoint. Paths are relative, so that a proxy can add a prefix.

const [TOKEN, LINES] = ["aryavarth-token", "aryavarth-lines"];
// The status of an error whose request or reply is too long.
export const TOO_LONG = 413;
// Limits of one request of many reads. JSON needs up to 6 bytes for a character.
const BATCH_COMMANDS = 250;
const BATCH_CHARACTERS = 128 << 10;

// `outcome` says what a request without an answer may have done.
async function request(method, path, body, outcome = "") {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { "content-type": "application/json", "x-console-page": "1", ...(token && { "x-console-token": token }) };
  const response = await fetch(path, { method, headers, body: JSON.stringify(body) }).catch(() => {
    throw new Error(`The server does not answer.${outcome}`);
  });
  const answer = await response.json().catch(() => undefined);
  if (response.ok && answer !== undefined) return answer;
  if (response.status === 401 && token) {
    forgetSession();
    dispatchEvent(new Event("sessionend"));
  }
  const reason = answer?.error ?? `The server answers with status ${response.status}.${outcome}`;
  throw Object.assign(new Error(reason), { status: response.status });
}

const forgetSession = () => [TOKEN, LINES].forEach((name) => sessionStorage.removeItem(name));

// The history of the prompt. It ends with the session.
export const typedLines = {
  read: () => JSON.parse(sessionStorage.getItem(LINES)) ?? [],
  // The storage has room for a few megabytes.
  write: (lines) => sessionStorage.setItem(LINES, JSON.stringify(lines.filter((line) => line.length <= 2000))),
};

export const get = (path) => request("GET", path);

export async function logIn(user, password) {
  const { token } = await request("POST", "api/session", { user, password });
  sessionStorage.setItem(TOKEN, token);
}

export const logOut = () => request("DELETE", "api/session").finally(forgetSession);

export const runLine = (database, line) =>
  request("POST", "api/prompt", { database, line }, " If the command writes, it may have run.");

async function send(database, commands, node, outcome) {
  const words = commands.map((command) => command.map(String));
  return (await request("POST", "api/commands", { database, node, commands: words }, outcome)).replies;
}

// Throws the first error among the replies, also one inside a transaction.
export function checked(replies) {
  const failed = replies.flat().find((reply) => reply?.error);
  if (failed) throw new Error(failed.error);
  return replies;
}

// The replies to reads. Throws the first error among them.
export const run = (database, commands, node) => send(database, commands, node).then(checked);

// The replies to commands that write. A reply can be an object with the field `error`.
export const change = (database, commands) =>
  send(database, commands, undefined, " A change may have been made: read it again.");

// The replies to any number of reads. A reply can be an object with the field `error`.
export async function readEach(database, commands) {
  const replies = [];
  while (replies.length < commands.length) {
    let characters = 0;
    const fits = (command, at) => (characters += command.join().length) <= BATCH_CHARACTERS || at === 0;
    const batch = commands.slice(replies.length, replies.length + BATCH_COMMANDS).filter(fits);
    replies.push(...await send(database, batch));
  }
  return replies;
}
