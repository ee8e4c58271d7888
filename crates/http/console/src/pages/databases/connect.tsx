// How an application connects to a database: its URLs, and code for the common clients.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { CreatedToken, Database, Explanation } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { CopyField } from "../../ui/copy";
import { Segments } from "../../ui/fields";
import { Card, Facts } from "../../ui/layout";
import { ShownOnceDialog } from "../../ui/secret";
import { estimate } from "./explanation";

/** A token is also the password for Redis clients, so the URLs have no credentials. */
interface Target {
  http: string;
  redis: string;
  token: string;
}

interface Snippet {
  title: string;
  hint: string;
  code: string;
}

const UNKNOWN_REDIS_URL = "redis://HOST:6379";
const quote = JSON.stringify;
const shellQuote = (text: string) => `'${text.replaceAll("'", `'\\''`)}'`;
/** The process that serves the console also serves the HTTP API. */
const ownUrl = () => new URL("..", location.href).href.replace(/\/$/, "");

function snippets({ http, redis, token }: Target): Snippet[] {
  const options = `{\n  url: ${quote(http)},\n  token: ${quote(token)},\n}`;
  const use = (client: string) =>
    `await ${client}.set("greeting", "hello");\nconsole.log(await ${client}.get("greeting"));\n`;
  return [
    {
      title: "@vercel/kv",
      hint: "npm install @vercel/kv",
      code: `import { createClient } from "@vercel/kv";\n\nconst kv = createClient(${options});\n${use("kv")}`,
    },
    {
      title: "Upstash",
      hint: "npm install @upstash/redis",
      code: `import { Redis } from "@upstash/redis";\n\nconst redis = new Redis(${options});\n${use("redis")}`,
    },
    {
      title: "ioredis",
      hint: "npm install ioredis",
      code:
        `import Redis from "ioredis";\n\nconst redis = new Redis(${quote(redis)}, {\n  password: ${quote(token)},\n});\n` +
        `${use("redis")}await redis.quit();\n`,
    },
    {
      title: "redis-py",
      hint: "pip install redis",
      code:
        `import redis\n\nclient = redis.from_url(\n    ${quote(redis)},\n    password=${quote(token)},\n` +
        `    decode_responses=True,\n)\nclient.set("greeting", "hello")\nprint(client.get("greeting"))\n`,
    },
    {
      title: "redis-cli",
      hint: "",
      code:
        `export REDISCLI_AUTH=${shellQuote(token)}\nredis-cli -u ${shellQuote(redis)} SET greeting hello\n` +
        `redis-cli -u ${shellQuote(redis)} GET greeting\n`,
    },
  ];
}

function Panel({ target, dotenv }: { target: Target; dotenv?: string }) {
  const { isAdmin } = useAccount();
  const all = [
    ...(dotenv ? [{ title: ".env", hint: "@vercel/kv and Upstash read these variables", code: dotenv }] : []),
    ...snippets(target),
  ];
  const [chosen, setChosen] = useState(all[0]!.title);
  const { code, hint } = all.find(({ title }) => title === chosen)!;
  // A link would lead away from credentials that are shown only once.
  const unknown = isAdmin && !dotenv ? <a href={link("settings")}>Set an endpoint</a> : "The cluster has no endpoint";
  return (
    <>
      <Facts
        wide
        facts={{
          "HTTP URL": <code>{target.http}</code>,
          "Redis URL": target.redis === UNKNOWN_REDIS_URL ? unknown : <code>{target.redis}</code>,
        }}
      />
      <Segments label="Client" value={chosen} options={all.map(({ title }) => [title, title])} onChange={setChosen} />
      <CopyField label="Code" text={code} hint={hint} />
      {(target.http.startsWith("https:") || target.redis.startsWith("rediss:")) && (
        <p class="muted">
          If the certificate comes from a private CA, as that of <code>meridian setup</code> does, clients need its{" "}
          <code>ca.crt</code>: <code>NODE_EXTRA_CA_CERTS</code> for Node.js, <code>ssl_ca_certs</code> for redis-py, and{" "}
          <code>--cacert</code> for redis-cli.
        </p>
      )}
    </>
  );
}

/** The variables of a new database, if the cluster knows no address for its clients. */
export function withoutAddresses(tokens: CreatedToken[]): string {
  const name = ({ access }: CreatedToken) => `KV_REST_API_${access === "full" ? "" : "READ_ONLY_"}TOKEN`;
  return [`KV_REST_API_URL="${ownUrl()}"`, ...tokens.map((token) => `${name(token)}="${token.token}"`), ""].join("\n");
}

/** The panel with new credentials. */
export function ConnectDialog({
  database,
  dotenv,
  onClose,
}: {
  database: string;
  dotenv: string;
  onClose: () => void;
}) {
  const variable = (name: string) => new RegExp(`^${name}="(.*)"$`, "m").exec(dotenv)?.[1];
  const target = {
    http: variable("KV_REST_API_URL") ?? ownUrl(),
    redis: variable("REDIS_URL")?.replace(/\/\/.*@/, "//") ?? UNKNOWN_REDIS_URL,
    token: variable("KV_REST_API_TOKEN") ?? variable("REDIS_PASSWORD") ?? "TOKEN",
  };
  return (
    <ShownOnceDialog title={`Connect to ${database}`} wide onClose={onClose}>
      <Panel target={target} dotenv={dotenv} />
    </ShownOnceDialog>
  );
}

/** What an application in a region can expect. Away from the leader, it should read from the nearest replica. */
function RegionAdvice({ name, latency }: { name: string; latency: Explanation["latency"][number] }) {
  const { region, write_ms, read_ms, follower_read_ms } = latency;
  const gains = read_ms != null && follower_read_ms != null && follower_read_ms < read_ms;
  const command = `meridian db env ${shellQuote(name)} --region ${shellQuote(region)}${gains ? " --reads session" : ""}`;
  const reads = gains
    ? `${estimate(follower_read_ms)} with session reads, otherwise ${estimate(read_ms)}`
    : estimate(read_ms);
  return (
    <>
      <Facts wide facts={{ "A write takes": estimate(write_ms), "A read takes": reads }} />
      <CopyField label="Variables" text={command} hint="This prints them with new tokens" />
    </>
  );
}

export function ConnectCard({ database: { name, placement, ...database } }: { database: Database }) {
  const { isAdmin } = useAccount();
  // Without a public endpoint, Redis clients connect to a node.
  const reachable = useResource("GET /v1/databases/{name}/endpoints", { name }).data;
  const endpoints = { ...database.endpoints, redis: database.endpoints.redis ?? reachable?.redis ?? null };
  return (
    <Card title="Connect" note="Replace TOKEN with a token of this database.">
      {isAdmin ? (
        <RegionPanel name={name} endpoints={endpoints} home={placement.home} />
      ) : (
        <Panel target={targetOf(endpoints)} />
      )}
    </Card>
  );
}

const targetOf = ({ http, redis }: Database["endpoints"]): Target => ({
  http: http?.url ?? ownUrl(),
  redis: redis?.url ?? UNKNOWN_REDIS_URL,
  token: "TOKEN",
});

/** The panel for the home, or for another region that has an endpoint. */
function RegionPanel(props: { name: string; endpoints: Database["endpoints"]; home: string | null | undefined }) {
  const { name, endpoints, home } = props;
  const regions = useResource("GET /v1/regions", {}, 10_000).data ?? [];
  const latencies = useResource("GET /v1/databases/{name}/explain", { name }, 10_000).data?.latency;
  const named = regions.filter((region) => region.endpoints.http ?? region.endpoints.redis);
  const [chosen, setChosen] = useState(home ?? "");
  const latency = latencies?.find(({ region }) => region === chosen);
  const title = (region: string) => visible(region === home ? `${region} (home)` : region);
  return (
    <>
      {named.length > 1 && (
        <Segments
          label="Region of the application"
          value={chosen}
          options={named.map((region) => [region.name, title(region.name)])}
          onChange={setChosen}
        />
      )}
      {named.length > 1 && latency && <RegionAdvice name={name} latency={latency} />}
      <Panel target={targetOf(named.find((region) => region.name === chosen)?.endpoints ?? endpoints)} />
    </>
  );
}
