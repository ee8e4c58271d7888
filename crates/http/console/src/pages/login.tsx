import { useState } from "preact/hooks";
import { ApiError } from "../api/http";
import { resumeLogin, signIn, signOut } from "../login";
import { Form, TextField } from "../ui/fields";
import { useAction } from "../ui/hooks";
import { Failure } from "../ui/states";

const Brand = () => (
  <div class="brand">
    <img src="icon.svg" alt="" /> meridian
  </div>
);

function explainRejection(error: unknown): never {
  throw error instanceof ApiError && error.status === 401
    ? new Error("This token is wrong, expired or revoked.")
    : error;
}

export function LoginPage({ reason }: { reason?: string }) {
  const [token, setToken] = useState("");
  const { run, isBusy, error } = useAction();
  return (
    <main class="login">
      <Brand />
      <Form class="card" onSubmit={() => run(() => signIn(token.trim()).catch(explainRejection))}>
        <h1>Sign in</h1>
        <TextField label="Token" value={token} onChange={setToken} secret required autofocus />
        <Failure error={error ?? reason} />
        <button class="primary" aria-busy={isBusy}>
          Sign in
        </button>
        <p class="muted">
          Use the token of a database, or an administrator's token from <code>meridian admin token create</code>. It is
          kept in this tab only.
        </p>
      </Form>
      <a class="muted" href="licenses.txt">
        Licenses
      </a>
    </main>
  );
}

export function UnreachablePage({ isRefused, reason }: { isRefused: boolean; reason: string }) {
  const { run, isBusy } = useAction();
  return (
    <main class="login">
      <Brand />
      <Form class="card" onSubmit={() => run(resumeLogin)}>
        <h1>{isRefused ? "The cluster refuses the request" : "Cannot reach the cluster"}</h1>
        <Failure error={reason} />
        <button class="primary" aria-busy={isBusy}>
          Retry
        </button>
        <button type="button" onClick={() => void signOut()}>
          Sign out
        </button>
      </Form>
    </main>
  );
}
