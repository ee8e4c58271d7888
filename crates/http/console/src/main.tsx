import { render } from "preact";
import { App } from "./app";
import { startLogin } from "./login";
import { startTheme } from "./theme";

startTheme();
startLogin();
render(<App />, document.getElementById("app")!);
