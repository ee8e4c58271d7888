import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { absent } from "../../api/http";
import type { Prices } from "../../api/types";
import { visible } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
import { readNumber, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Card, Facts } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";

const ITEMS = [
  ["million_commands", "Million commands"],
  ["input_gb", "GB in"],
  ["output_gb", "GB out"],
  ["region_gb", "GB between regions"],
  ["memory_gb_hour", "GB-hour of memory"],
  ["storage_gb_hour", "GB-hour of storage"],
] as const;

function PriceDialog(props: {
  prices?: Prices | null;
  onSave: (prices: Prices) => Promise<void>;
  onClose: () => void;
}) {
  const [currency, setCurrency] = useState(props.prices?.currency ?? "USD");
  const [texts, setTexts] = useState(ITEMS.map(([field]) => String(props.prices?.[field] || "")));
  async function save() {
    const amounts = ITEMS.map(([field, title], at) => [field, readNumber(title, texts[at]!, "decimal")] as const);
    await props.onSave({ currency: currency.trim(), ...Object.fromEntries(amounts) });
  }
  return (
    <FormDialog title="Price list" action="Save" onSubmit={save} onClose={props.onClose}>
      <TextField label="Currency" value={currency} onChange={setCurrency} required />
      <div class="field-grid">
        {ITEMS.map(([, title], at) => (
          <TextField
            label={title}
            placeholder="0"
            value={texts[at]!}
            onChange={(text) => setTexts(texts.with(at, text))}
          />
        ))}
      </div>
    </FormDialog>
  );
}

export function PriceList({ onChange }: { onChange: () => void }) {
  const { call, isAdmin } = useAccount();
  const poll = usePoll(() => call("GET /v1/prices", {}).catch(absent), []);
  const [dialog, setDialog] = useState<"edit" | "remove">();
  const close = () => setDialog(undefined);

  async function change(body?: Prices) {
    await (body ? call("PUT /v1/prices", { body }) : call("DELETE /v1/prices", {}));
    poll.reload();
    onChange();
  }

  const actions = isAdmin && poll.data !== undefined && (
    <>
      {poll.data && (
        <button type="button" onClick={() => setDialog("remove")}>
          Remove
        </button>
      )}
      <button type="button" onClick={() => setDialog("edit")}>
        {poll.data ? "Edit prices" : "Set prices"}
      </button>
    </>
  );
  return (
    <Card title="Price list" actions={actions}>
      <Loaded poll={poll}>
        {(prices) =>
          prices ? (
            <Facts
              facts={Object.fromEntries(
                ITEMS.map(([field, title]) => [title, `${prices[field]} ${visible(prices.currency)}`]),
              )}
            />
          ) : (
            <Empty title="No price list">With prices, usage is shown as cost, and budgets take effect.</Empty>
          )
        }
      </Loaded>
      {dialog === "edit" && <PriceDialog prices={poll.data} onSave={change} onClose={close} />}
      {dialog === "remove" && (
        <FormDialog title="Remove the price list" action="Remove" danger onSubmit={() => change()} onClose={close}>
          <p>Usage is still recorded, but has no cost, and budgets have no effect.</p>
        </FormDialog>
      )}
    </Card>
  );
}
