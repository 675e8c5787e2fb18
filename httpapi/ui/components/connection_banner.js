// The banner on every page while its node does not answer, with links to the same page on the other nodes.

import { isNodeSilent } from "../lib/connection.js";
import { element } from "../lib/dom.js";
import { withoutPrefix } from "../lib/urls.js";

const banner = document.getElementById("connection");
let otherNodes = [];

/** Remember the addresses in a cluster status, because a silent node cannot be asked for them. A team's token gets none. */
export function rememberNodes({ node: own, nodes }) {
  otherNodes = nodes.filter(({ node, http }) => http && node !== own);
}

function linkTo({ node, http }) {
  const href = `${location.protocol}//${http}${withoutPrefix(location.pathname)}${location.search}`;
  return [" ", element("a", { href }, node)];
}

function notice() {
  const advice = otherNodes.length ? ["Open it on another node:", otherNodes.map(linkTo)] : "If the cluster has other nodes, use one of them.";
  return element("p", { class: "notice failure", role: "alert" }, "This node does not answer, so the page may be out of date. ", advice);
}

document.addEventListener("connection-changed", () => {
  document.body.classList.toggle("node-silent", isNodeSilent());
  banner.replaceChildren(...(isNodeSilent() ? [notice()] : []));
});
