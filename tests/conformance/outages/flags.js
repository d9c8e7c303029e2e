// Prints a line for each new value of a flag. FLAGD_* configure the provider.
const { FlagdProvider } = require('@openfeature/flagd-provider');
const { OpenFeature } = require('@openfeature/server-sdk');

OpenFeature.setProvider(new FlagdProvider());
const client = OpenFeature.getClient();
let last = 0;
setInterval(async () => {
  const version = await client.getNumberValue('version', 0);
  if (version > last) console.log('flag');
  last = Math.max(last, version);
}, 200);
