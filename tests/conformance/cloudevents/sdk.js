// Usage: node sdk.js send URL, or node sdk.js read. Both take one CloudEvent on each line of input.
const { readFileSync } = require('node:fs');
const { HTTP, Mode, emitterFor, httpTransport } = require('cloudevents');

const headers = { 'content-type': 'application/cloudevents+json' };
const lines = readFileSync(0, 'utf8').split('\n').filter(Boolean);
const events = lines.map((body) => HTTP.toEvent({ headers, body }));
events.forEach((event) => event.validate());

async function send(url) {
  for (const [n, event] of events.entries()) {
    const mode = n % 2 ? Mode.STRUCTURED : Mode.BINARY;
    const response = await emitterFor(httpTransport(url), { mode })(event);
    console.log(response.headers['quorate-appended'] ?? response.body);
  }
}

if (process.argv[2] === 'send') send(process.argv[3]);
else events.forEach((event) => console.log(event.id));
