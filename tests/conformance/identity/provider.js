// An OpenID provider with a new key at each start. Usage: node provider.js PORT
//
// Services get tokens with client credentials, and the person `ada` with the device flow. The resource of a request is the token's
// audience, and its query `ttl` the lifetime in seconds.

const { generateKeyPairSync } = require('node:crypto');
const { pathToFileURL } = require('node:url');

const port = Number(process.argv[2]);
const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
const client = (id, more) => ({ client_id: id, redirect_uris: [], response_types: [], ...more });
const service = (id) => client(id, { client_secret: 'secret', grant_types: ['client_credentials'] });

// As many groups as a member of a large company has make a token of about 10 kB.
const many = Array.from({ length: 200 }, (_, number) => `department-${number}`.padEnd(32, '-'));
const groups = { web: ['shop-team'], report: ['shop-readers'], ada: [...many, 'shop-team'] };

import(pathToFileURL(require.resolve('oidc-provider'))).then(({ Provider }) => {
  const provider = new Provider(`http://127.0.0.1:${port}`, {
    jwks: { keys: [key] },
    clients: [
      ...['web', 'report', 'stranger'].map(service),
      client('quorate', { token_endpoint_auth_method: 'none', grant_types: ['urn:ietf:params:oauth:grant-type:device_code'] }),
    ],
    claims: { openid: ['sub', 'groups'] },
    findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, groups: groups[id] }) }),
    conformIdTokenClaims: false,
    extraTokenClaims: (_, token) => ({ groups: groups[token.clientId] }),
    features: {
      clientCredentials: { enabled: true },
      deviceFlow: { enabled: true },
      resourceIndicators: {
        enabled: true,
        defaultResource: (context) => (context.oidc.client.clientId === 'quorate' ? undefined : 'urn:quorate'),
        getResourceServerInfo: (_, resource) => {
          const url = new URL(resource);
          return { scope: '', audience: url.pathname, accessTokenFormat: 'jwt', accessTokenTTL: Number(url.searchParams.get('ttl') ?? 600) };
        },
      },
    },
    ttl: { ClientCredentials: (_, token) => token.resourceServer.accessTokenTTL },
  });
  provider.listen(port, '127.0.0.1');
});
