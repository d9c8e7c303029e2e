// For each line of input, prints the users for whom the flag is on. FLAGD_* configure the provider.
const { createInterface } = require('node:readline');
const { FlagdProvider } = require('@openfeature/flagd-provider');
const { OpenFeature } = require('@openfeature/server-sdk');

OpenFeature.setProvider(new FlagdProvider());
const client = OpenFeature.getClient();
createInterface({ input: process.stdin }).on('line', async () => {
  const on = [];
  for (let n = 0; n < 2000; n++) {
    const user = { targetingKey: `user-${n}`, email: `${n}@example.org` };
    if (await client.getBooleanValue('checkout', false, user)) on.push(n);
  }
  console.log(JSON.stringify({ on, status: client.providerStatus }));
});
