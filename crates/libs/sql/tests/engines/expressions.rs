//! Generates typed expressions. `«x¦y»` in a text is x for our engine and y for DuckDB.
//!
//! No expression overflows or divides by zero. Doubles are multiples of a power of two, so that their
//! sums do not depend on the order of the rows.

use std::cell::RefCell;

use quorate_types::Rng;

/// Our text, and that for DuckDB.
pub(crate) fn dialects(text: &str) -> [String; 2] {
    [0, 1].map(|dialect| {
        let mut sides = Vec::new();
        let mut out = String::new();
        for c in text.chars() {
            match c {
                '«' => sides.push(0),
                '¦' => *sides.last_mut().expect("it follows «") = 1,
                '»' => drop(sides.pop()),
                _ if sides.iter().all(|side| *side == dialect) => out.push(c),
                _ => {}
            }
        }
        out
    })
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Ty {
    Int,
    Decimal,
    Double,
    String,
    Bool,
    Time,
}

/// An expression or the name of a column, with its type.
pub(crate) type Typed = (String, Ty);

/// Forms of every type. `$` and a letter is an expression: see `Dice::fill`.
const ANY: &str = "CASE WHEN $B THEN $X ELSE $X END; CASE WHEN $B THEN $X WHEN $B THEN $X END; \
    CASE $I WHEN 1 THEN $X WHEN 2 THEN NULL ELSE $X END; COALESCE($X, $X); NULLIF($X, $X); \
    IF($B, $X, $X); IFNULL($X, $X); «¦flink_»GREATEST($X, $X); «¦flink_»LEAST($X, $X)";

impl Ty {
    fn literals(self) -> &'static str {
        match self {
            Self::Int => "0; 1; 2; 3; 7; (-4)",
            Self::Decimal => "0.5; 1.05; (-2.125); 7.00",
            Self::Double => "0.5e0; 2e0; (-1.25e0)",
            Self::String => "'a'; 'ab'; ''; 'é'; 'it''s'",
            Self::Bool => "TRUE; TRUE; FALSE",
            Self::Time => "TIMESTAMP '2024-03-01 00:00:20'; TIMESTAMP '2023-12-31 23:59:59.999'",
        }
    }

    fn forms(self) -> &'static str {
        match self {
            Self::Int => {
                "($I + $I); ($I - $I * 2); ($I % 50 * MOD($I, 7)); ($I / NULLIF($I, 0)); (- $I); ABS($I); \
                 MOD($I, NULLIF($I, 0)); SIGN($I)«¦::INT»; CHAR_LENGTH($S); POSITION($S IN $S); \
                 CAST(«¦trunc»($D) AS BIGINT); CAST(«¦trunc»($F) AS INT); CAST($B AS INT); \
                 EXTRACT(SECOND FROM $T); EXTRACT(DOY FROM $T); MONTH($T); WEEK($T); HOUR($T); \
                 EXTRACT(ISOYEAR FROM $T); EXTRACT(DECADE FROM $T); CAST(CAST(MOD($I, 99) AS TINYINT) AS INT); \
                 «ARRAY_MAX(ARRAY¦list_max(»[$I, $I]); «CARDINALITY(SPLIT¦len(string_split»('x' || $S, 'a')); \
                 «REGEXP_COUNT¦len(regexp_extract_all»($S, '[ab]')«¦)»; «ARRAY_SORT(ARRAY¦list_sort(»[$I, $I, $I])[2]"
            }
            Self::Decimal => {
                "($D + $D); ($D - $I); CAST($D * 0.35 AS DECIMAL(16, 2)); ($D * $N); (- $D); ABS($D); \
                 ROUND($D, 1); FLOOR($D); CEIL($D); CAST($I AS DECIMAL(14, 1)); COALESCE($D, $I)"
            }
            Self::Double => {
                "($F + $F); ($F - $I); ($F * MOD($I, 5)); ($F / 4); (- $F); ABS($F); FLOOR($F); CEIL($F); \
                 ROUND($F, 0); CAST($I AS DOUBLE); FLOOR(SQRT(ABS($F))); POWER(MOD($I, 9), 2); \
                 CAST(CAST($F AS FLOAT) AS DOUBLE)"
            }
            Self::String => {
                "($S || $S); «¦flink_»CONCAT($S, $S); CONCAT_WS('-', $S, $S); UPPER($S); LOWER($S); TRIM($S); \
                 LTRIM($S); RTRIM($S); SUBSTRING($S FROM $N FOR $N); SUBSTR($S, $N); LEFT($S, $N); \
                 RIGHT($S, $N); REPLACE($S, 'a', $S); REVERSE($S); LPAD($S, $N, 'xy'); RPAD($S, $N, '.'); \
                 CAST($I AS STRING); CAST(CAST($D AS DECIMAL(16, 1)) AS STRING); \
                 CAST(CAST($T AS DATE) AS STRING); REGEXP_REPLACE($S, '[ab]n?', '_'«¦, 'g'»); \
                 MD5($S); SHA1($S); SHA256($S); HEX($S); TO_BASE64(«¦encode»($S)); TRANSLATE($S, 'abé', 'xy'); \
                 «ARRAY_JOIN(ARRAY¦array_to_string(»[$S, 'x', $S], '+'); «MAP['a', ¦MAP{'a': »$S«, 'b', ¦, 'b': »$S«]¦}»[$S]"
            }
            Self::Bool => {
                "($Y $C $Y); ($Y $C $Y); ($I $C $I); ($I $C $D); ($F $C $I); ($B AND $B); ($B OR $B); \
                 ($B OR $B AND NOT $B); (NOT $B); ($Y IS NULL); ($Y IS NOT NULL); ($B IS NOT TRUE); \
                 ($B IS FALSE); ($Y IS DISTINCT FROM $Y); ($Y NOT BETWEEN $Y AND $Y); ($I BETWEEN 0 AND $I); \
                 ($Y IN ($Y, $Y)); ($I NOT IN ($N, $I)); ($I IN ($N, 0, NULL)); ($S LIKE '%a%'); \
                 ($S NOT LIKE '_b%'); ($S LIKE $S); ($S ILIKE 'A%'); ($S SIMILAR TO '(a|b)«%¦.*»'); \
                 REGEXP«¦_matches»($S, '^' || LEFT(MD5($S), 1) || '|b'); («(¦»$I«, ¦ = 1 AND »$S«) = (1, 'a')¦ = 'a'»)"
            }
            Self::Time => {
                "($T + INTERVAL '$N' DAY); ($T - INTERVAL '$N' MINUTE); \
                 «FLOOR(¦date_trunc('hour', »$T« TO HOUR¦»); CAST(CAST($T AS DATE) AS TIMESTAMP«(3)¦»)"
            }
        }
    }
}

/// Random choices from a seed.
pub(crate) struct Dice(RefCell<Rng>);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(RefCell::new(Rng::new(seed)))
    }

    /// Includes both bounds.
    pub(crate) fn between(&self, low: i64, high: i64) -> i64 {
        low + self.0.borrow_mut().below((high - low + 1) as u64) as i64
    }

    pub(crate) fn one_in(&self, n: i64) -> bool {
        self.between(1, n) == 1
    }

    pub(crate) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.between(1, choices.len() as i64) as usize - 1].clone()
    }

    /// The text once in `n` times, or else nothing.
    pub(crate) fn maybe(&self, n: i64, text: String) -> String {
        if self.one_in(n) { text } else { String::new() }
    }

    /// A column of this type, or a literal if there is none.
    pub(crate) fn column(&self, scope: &[Typed], ty: Ty) -> String {
        let fitting: Vec<_> = scope.iter().filter(|column| column.1 == ty).collect();
        if fitting.is_empty() {
            self.fill(ty.literals(), scope, ty, 0)
        } else {
            self.pick(&fitting).0.clone()
        }
    }

    pub(crate) fn expression(&self, scope: &[Typed], ty: Ty, depth: i64) -> String {
        if depth == 0 {
            return self.column(if self.one_in(5) { &[] } else { scope }, ty);
        }
        self.fill(if self.one_in(4) { ANY } else { ty.forms() }, scope, ty, depth - 1)
    }

    pub(crate) fn any(&self, scope: &[Typed], depth: i64) -> Typed {
        let ty = self.pick(scope).1;
        (self.expression(scope, ty, self.between(0, depth)), ty)
    }

    /// A condition that usually keeps some rows.
    pub(crate) fn condition(&self, scope: &[Typed]) -> String {
        let forms = "$I $C $N; $I <> $N; ($B OR $I > 1); ($B OR $Y $C $Y); ($B IS NOT FALSE); \
                     $Y IS NOT NULL AND $I <> 2; ($Y IS NULL OR $I $C $I OR $B)";
        self.fill(forms, scope, Ty::Bool, self.between(0, 2))
    }

    /// Picks one of the forms, and fills its placeholders.
    fn fill(&self, forms: &str, scope: &[Typed], ty: Ty, depth: i64) -> String {
        let mut parts = self.pick(&forms.split("; ").collect::<Vec<_>>()).split('$');
        let mut text = parts.next().expect("there is a first part").to_owned();
        let other = if scope.is_empty() { ty } else { self.pick(scope).1 };
        let of = |ty| self.expression(scope, ty, self.between(0, depth));
        for part in parts {
            text += &match &part[..1] {
                "I" => of(Ty::Int),
                "D" => of(Ty::Decimal),
                "F" => of(Ty::Double),
                "S" => of(Ty::String),
                "B" => of(Ty::Bool),
                "T" => of(Ty::Time),
                "X" => of(ty),
                "Y" => of(other),
                "N" => self.between(1, 4).to_string(),
                "C" => self.pick(&["=", "<>", "<", "<=", ">", ">="]).to_owned(),
                letter => panic!("unknown placeholder {letter}"),
            };
            text += &part[1..];
        }
        text
    }

    /// A call of an aggregate function; `over` is its OVER clause, or empty.
    pub(crate) fn aggregate(&self, scope: &[Typed], over: &str) -> Typed {
        let (argument, ty) = self.any(scope, 1);
        let tail = match over {
            "" => self.maybe(5, format!(" FILTER (WHERE {})", self.condition(scope))),
            _ => over.to_owned(),
        };
        let call = format!("({}{argument}){tail}", self.pick(&["", "", "DISTINCT "]));
        // The offset keeps a value from lying on a step, where the last bit would decide.
        let steps = |call: String| (format!("(FLOOR({call} * 64 + 0.0137e0) / 64)"), Ty::Double);
        let is_number = matches!(ty, Ty::Int | Ty::Double);
        let double = format!("CAST({argument} AS DOUBLE)");
        match (self.between(0, 12), ty) {
            (9, _) if is_number => {
                let name = self.pick(&[
                    "VAR_POP",
                    "VAR_SAMP",
                    "VARIANCE",
                    "STDDEV_POP",
                    "STDDEV_SAMP",
                    "STDDEV",
                ]);
                steps(format!("{name}({}{double}){tail}", self.pick(&["", "", "DISTINCT "])))
            }
            (10, _) if is_number => {
                let fraction = self.pick(&["0", "0.25", "0.3", "0.5", "1"]);
                steps(format!("«PERCENTILE¦quantile_cont»({double}, {fraction}){tail}"))
            }
            (11, _) if over.is_empty() && self.one_in(2) => {
                let fraction = self.pick(&["0", "0.25", "0.5", "1"]);
                (
                    format!("PERCENTILE_DISC({fraction}) WITHIN GROUP (ORDER BY {argument}){tail}"),
                    ty,
                )
            }
            (11, _) => (
                format!(
                    "CARDINALITY(«COLLECT({argument}){tail}¦coalesce(histogram({argument}){tail}, map())»)«¦::INT»"
                ),
                Ty::Int,
            ),
            (12, _) if over.is_empty() => self.ordered(scope, &self.order(scope), &tail),
            (0, _) => (format!("COUNT(*){tail}"), Ty::Int),
            (1 | 2, _) => (format!("COUNT{call}"), Ty::Int),
            (3 | 4, Ty::Int) => (format!("SUM{call}«¦::BIGINT»"), ty),
            (3 | 4, Ty::Decimal) => (format!("CAST(SUM{call} AS DECIMAL(18, 6))"), ty),
            (3 | 4, Ty::Double) => (format!("SUM{call}"), ty),
            (5 | 6, Ty::Int) => (format!("«AVG{call}¦trunc(AVG{call})::BIGINT»"), ty),
            (5 | 6, Ty::Decimal) => {
                (format!("«AVG{call}¦decimal_mean(SUM{call}, COUNT{call})»"), ty)
            }
            (5 | 6, Ty::Double) => (format!("(FLOOR(AVG{call} * 64) / 64)"), ty),
            _ => (format!("{}{call}", self.pick(&["MIN", "MAX"])), ty),
        }
    }

    /// An aggregate whose value depends on the `order` inside it, or on that of its OVER clause.
    pub(crate) fn ordered(&self, scope: &[Typed], order: &str, tail: &str) -> Typed {
        let (value, ty) = self.any(scope, 0);
        let text = self.expression(scope, Ty::String, 1);
        let end = self.pick(&["FIRST", "LAST"]);
        match self.between(0, 3) {
            0 => (format!("«LISTAGG¦string_agg»({text}, '-' {order}){tail}"), Ty::String),
            1 => (format!("(ARRAY_AGG({value} {order}){tail})[2]"), ty),
            2 => {
                let theirs =
                    format!("list_filter(list({value} {order}){tail}, lambda x: x IS NOT NULL)");
                let index = if end == "FIRST" { 1 } else { -1 };
                (format!("«{end}_VALUE({value} {order}){tail}¦{theirs}[{index}]»"), ty)
            }
            _ => {
                let index = if end == "FIRST" { 1 } else { -1 };
                (
                    format!(
                        "«{end}_VALUE({value} RESPECT NULLS {order}){tail}¦(list({value} {order}){tail})[{index}]»"
                    ),
                    ty,
                )
            }
        }
    }

    /// An order by all columns, so that only equal rows tie.
    pub(crate) fn order(&self, columns: &[Typed]) -> String {
        let directions = ["", "", " DESC", " DESC", " NULLS LAST", " DESC NULLS FIRST"];
        let mut keys: Vec<_> =
            columns.iter().map(|column| column.0.clone() + self.pick(&directions)).collect();
        keys.sort_by_cached_key(|_| self.between(0, 99));
        format!("ORDER BY {}", keys.join(", "))
    }
}
