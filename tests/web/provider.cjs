// Runs a real OIDC provider with one client: node provider.cjs PORT
const port = Number(process.argv[2]);
const client = { client_id: "ci", client_secret: "secret", grant_types: ["client_credentials"], response_types: [] };
const resourceIndicators = {
  defaultResource: () => "urn:store",
  getResourceServerInfo: () => ({ accessTokenFormat: "jwt", audience: "revgate", scope: "" }),
};
const settings = { clients: [client], features: { resourceIndicators, clientCredentials: { enabled: true } } };

import(require.resolve("oidc-provider")).then(({ default: Provider }) => {
  new Provider(`http://127.0.0.1:${port}`, settings).listen(port, "127.0.0.1");
});
