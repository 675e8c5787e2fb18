// The API explorer at /docs: Swagger UI, which index.html loads as the global SwaggerUIBundle.

import { newIdempotencyKey } from "../lib/repeats.js";
import { token } from "../lib/token.js";
import { withPrefix } from "../lib/urls.js";

const root = document.getElementById("explorer");

/** Adapt Swagger UI to the page's policy and to this API. */
function plugin({ React }) {
  const h = React.createElement;
  const inline = (text) => text.split("`").map((part, key) => (key % 2 ? h("code", { key }, part) : part));
  return {
    components: {
      // The built-in component inserts HTML, which trusted types forbid. Descriptions use only paragraphs and code spans.
      Markdown: ({ source }) =>
        h("div", { className: "renderedMarkdown" }, String(source ?? "").split("\n\n").map((text, key) => h("p", { key }, inline(text)))),
      // The built-in component puts a link inside a button. Opening an operation updates the URL anyway.
      DeepLink: ({ text }) => h("span", {}, text),
      ServersContainer: () => null,
    },
    wrapComponents: {
      operations: (Operations) => (props) => h("div", {}, h("h2", {}, "Endpoints"), h(Operations, props)),
      InfoContainer: (Info) => (props) => h("section", { "aria-label": "About the API" }, h(Info, props)),
      // Keep the token out of the curl command, which people share.
      curl: (Curl) => (props) => {
        const hide = (headers) => (headers?.has("Authorization") ? headers.set("Authorization", "Bearer TOKEN") : headers);
        return h(Curl, { ...props, request: props.request.update("headers", hide) });
      },
    },
    statePlugins: {
      // Swagger UI shows a response only when it is complete, and an event stream never is.
      spec: { wrapSelectors: { allowTryItOutFor: () => (state, path) => !path.endsWith("/events") } },
    },
  };
}

const keysByBody = new Map();

/** Give a create the key of its body, so that executing it again returns the same job, and an edited one a new job. */
function withCreateKey(request) {
  const isCreate = request.method === "POST" && new URL(request.url).pathname.endsWith("/v1/jobs");
  if (!isCreate || request.body?.includes('"idempotency_key"')) return request;
  if (!keysByBody.has(request.body)) keysByBody.set(request.body, newIdempotencyKey());
  request.headers["Idempotency-Key"] ??= keysByBody.get(request.body);
  return request;
}

function followColourScheme() {
  const dark = matchMedia("(prefers-color-scheme: dark)");
  dark.onchange = () => document.documentElement.classList.toggle("dark-mode", dark.matches);
  dark.onchange();
}

async function start() {
  const response = await fetch(withPrefix("/openapi.json"));
  if (!response.ok) throw new Error(`The node returned status ${response.status}`);
  const explorer = SwaggerUIBundle({
    domNode: root,
    // Send requests to the address in the browser, which may differ from the node's --public-url.
    spec: { ...(await response.json()), servers: [{ url: location.origin + withPrefix("/").slice(0, -1) }] },
    plugins: [plugin],
    requestInterceptor: withCreateKey,
    queryConfigEnabled: false,
    validatorUrl: null,
    deepLinking: true,
    defaultModelsExpandDepth: 0,
    displayRequestDuration: true,
    onComplete: () => token() && explorer.preauthorizeApiKey("token", token()),
  });
}

followColourScheme();
start().catch((error) => root.replaceChildren(`The API reference could not be loaded. ${error.message}. Reload the page to try again.`));
