// A proxy that each test controls, and seeded random numbers.

const { once } = require("node:events");
const { createServer, request: httpRequest } = require("node:http");
const { buffer } = require("node:stream/consumers");

const NODE = process.env.DUNLIN_URL;
const numbers = (count) => Array.from({ length: count }, (_, number) => number);
const never = () => new Promise(() => {});

/** Returns a function that returns an integer below its argument. */
function seeded(seed) {
  let state = seed;
  return (limit) => Math.floor(((state = (Math.imul(state, 1664525) + 1013904223) >>> 0) / 2 ** 32) * limit);
}

/** Returns a URL and its calls. `intercept` can delay a call, and returns true if it has responded itself. */
async function proxy(context, intercept = () => {}) {
  const calls = [];
  const server = createServer(async (request, response) => {
    const { method, url, headers } = request;
    const body = await buffer(request);
    const forward = async () => {
      const [reply] = await once(httpRequest(NODE + url, { method, headers }).end(body), "response");
      return { status: reply.statusCode, headers: reply.headers, body: await buffer(reply) };
    };
    const call = { method, url, headers, body: String(body), response, forward };
    if (!/^\/(livez|cluster)/.test(url)) calls.push(call);
    if (await intercept(call)) return;
    const reply = await forward();
    response.writeHead(reply.status, reply.headers).end(reply.body);
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${server.address().port}`, calls };
}

module.exports = { NODE, never, numbers, proxy, seeded };
