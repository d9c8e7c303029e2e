//! Sales that arrive out of order, summed in windows of event time by the shipped operator.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::parameters::{few, millis, within};
use crate::recorder::{Ended, Finding, Recorder, list};
use quorate_dataflow::{Change, END, Operator as _, Record, Sum, WindowAggregate, Windowed};
use quorate_timeline::Event;
use quorate_types::Duration;

const SHOPS: u64 = 1;
const OPERATOR: u64 = 2;
const REPORT: u64 = 3;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Windows {
    #[serde(deserialize_with = "few")]
    sales: Vec<Sale>,
    #[serde(deserialize_with = "within::<_, 1, 30_000>")]
    window_ms: u64,
    /// How far the watermark stays behind the newest event time.
    #[serde(deserialize_with = "millis")]
    watermark_delay_ms: u64,
    /// For how long after its end a window can be corrected.
    #[serde(deserialize_with = "millis")]
    lateness_ms: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sale {
    #[serde(deserialize_with = "millis")]
    at_ms: u64,
    #[serde(deserialize_with = "millis")]
    travel_ms: u64,
    #[serde(deserialize_with = "within::<_, 1, 1_000_000>")]
    amount: u64,
}

/// A sale that was dropped because its window was closed.
struct LateSale {
    window_start: u64,
    op: u64,
}

/// Totals by the start of their windows.
type Totals = BTreeMap<u64, u64>;

impl Windows {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let windows = quorate_dataflow::Windows::tumbling(Duration::from_millis(self.window_ms));
        let lateness = Duration::from_millis(self.lateness_ms);
        let mut operator = WindowAggregate::new(windows, Sum).allowed_lateness(lateness);
        let mut sold = Totals::new();
        let mut report = Totals::new();
        let mut late = Vec::new();
        let mut out = Vec::new();
        let mut watermark = 0;
        let mut sales = self.sales.clone();
        sales.sort_by_key(|sale| sale.at_ms + sale.travel_ms);
        for (id, name, role) in
            [(SHOPS, "shops", "source"), (OPERATOR, "sum", "operator"), (REPORT, "report", "sink")]
        {
            scene.card(id, name, role, &[]);
        }
        scene.step(format!(
            "The watermark stays {} ms behind the newest sale.",
            self.watermark_delay_ms
        ));
        for Sale { at_ms, travel_ms, amount } in sales {
            let start = at_ms - at_ms % self.window_ms;
            let request = format!("sell for {amount}");
            scene.now = at_ms;
            let op = scene.begin("a shop", &request);
            scene.now += travel_ms;
            scene.end(op, Ended::Ok, "arrived");
            scene.message(SHOPS, OPERATOR, "request", &request);
            *sold.entry(start).or_default() += amount;
            let arrival =
                format!("A sale of {amount} from {at_ms} ms arrives at watermark {watermark}");
            if operator.event(Record::new((), at_ms as i64, amount), &mut out).is_err() {
                late.push(LateSale { window_start: start, op });
                scene.step(format!("{arrival}. Its window is closed, and it is dropped."));
            } else if at_ms < watermark + self.watermark_delay_ms && watermark > 0 {
                scene.step(format!("{arrival}. It is out of order, but its window still exists."));
            }
            watermark = watermark.max(at_ms.saturating_sub(self.watermark_delay_ms));
            operator.advance(watermark as i64, &mut out);
            publish(&mut scene, &mut out, &mut report);
            scene.card(SHOPS, "shops", "source", &[("totals", &describe(&sold))]);
            scene.card(
                OPERATOR,
                "sum",
                "operator",
                &[("watermark", &watermark), ("dropped", &late.len())],
            );
            scene.chart("Event time", "ms", &[("arriving sale", at_ms), ("watermark", watermark)]);
        }
        scene.now += 200;
        scene.step("The input ends, which closes all windows.");
        operator.advance(END, &mut out);
        publish(&mut scene, &mut out, &mut report);
        let finding = evaluate(&mut scene, &sold, &report, &late);
        scene.conclude("every-sale-is-counted", finding)
    }
}

/// Compares the reported total of each window with what was sold in it.
fn evaluate(scene: &mut Recorder, sold: &Totals, report: &Totals, late: &[LateSale]) -> Finding {
    let mut broken = None;
    for (start, total) in sold {
        let found = report.get(start).unwrap_or(&0);
        let request = format!("read the window from {start} ms");
        let mut ops = vec![scene.done("the report", &request, &found.to_string())];
        if found != total {
            ops.extend(late.iter().filter(|sale| sale.window_start == *start).map(|sale| sale.op));
            let why = format!("returned {found}, but the shops sold for {total}");
            broken.get_or_insert(Finding::Broken(ops, why));
        }
    }
    let held = Finding::Held(format!("all {} totals equal what the shops sold", sold.len()));
    broken.unwrap_or(held)
}

fn publish(scene: &mut Recorder, out: &mut Vec<Change<Windowed<(), u64>>>, report: &mut Totals) {
    for Change { row, .. } in out.drain(..).filter(|change| change.kind.adds()) {
        let start = row.window.start as u64;
        let total = row.value;
        scene.message(OPERATOR, REPORT, "request", &format!("total {total}"));
        scene.step(match report.insert(start, total) {
            Some(old) => format!("The window from {start} ms is corrected from {old} to {total}."),
            None => format!("The window from {start} ms is reported with a total of {total}."),
        });
    }
    scene.card(REPORT, "report", "sink", &[("totals", &describe(report))]);
}

fn describe(totals: &Totals) -> String {
    list(totals.iter().map(|(start, total)| format!("{total} from {start} ms")))
}
