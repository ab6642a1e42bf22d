// Requests to the admin endpoint. Paths are relative, so that a proxy can add a prefix.

const TOKEN = "aryavarth-token";
// Limits of one request of many reads. JSON needs up to 6 bytes for a character.
const BATCH_COMMANDS = 250;
const BATCH_CHARACTERS = 128 << 10;

async function request(method, path, body) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { "content-type": "application/json", ...(token && { "x-console-token": token }) };
  const response = await fetch(path, { method, headers, body: JSON.stringify(body) }).catch(() => {
    throw new Error("The server does not answer.");
  });
  const answer = await response.json().catch(() => undefined);
  if (response.ok && answer !== undefined) return answer;
  if (response.status === 401 && token) {
    sessionStorage.removeItem(TOKEN);
    dispatchEvent(new Event("sessionend"));
  }
  throw new Error(answer?.error ?? `The server answers with status ${response.status}.`);
}

export const get = (path) => request("GET", path);

export async function logIn(user, password) {
  const { token } = await request("POST", "api/session", { user, password });
  sessionStorage.setItem(TOKEN, token);
}

export const logOut = () =>
  request("DELETE", "api/session").finally(() => sessionStorage.removeItem(TOKEN));

async function send(database, commands, node) {
  const words = commands.map((command) => command.map(String));
  return (await request("POST", "api/commands", { database, node, commands: words })).replies;
}

// The replies to commands. Throws the first error among them, also one inside a transaction.
export async function run(database, commands, node) {
  const replies = await send(database, commands, node);
  const failed = replies.flat().find((reply) => reply?.error);
  if (failed) throw new Error(failed.error);
  return replies;
}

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
