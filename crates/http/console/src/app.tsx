import { AccountContext } from "./api/account";
import { login } from "./login";
import { LoginPage, UnreachablePage } from "./pages/login";
import { Shell } from "./shell/shell";
import { useStore } from "./store";
import { Loading } from "./ui/states";

export function App() {
  const current = useStore(login);
  if (current.state === "checking") return <Loading />;
  if (current.state === "out") return <LoginPage reason={current.reason} />;
  if (current.state !== "in")
    return <UnreachablePage isRefused={current.state === "refused"} reason={current.reason} />;
  return (
    <AccountContext.Provider value={current}>
      <Shell key={current.token} />
    </AccountContext.Provider>
  );
}
