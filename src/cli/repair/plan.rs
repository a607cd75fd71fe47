//! The plan of a repair, and how an operator sees it.
//!
//! After an accident, thousands of streams can need the same repair, and two of them a decision. So steps with the same
//! effect are printed together, a line that several steps share is printed once under a number, and the plan ends with the
//! streams that need attention.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::{fmt, ops::Range};

use crate::cli::inspect::{Damage, Finding, Problem};
use crate::cli::repair::effect::{Effect, Line, NextStep};
use crate::types::display::{count, records};
use crate::types::name::{ContainerName, StreamName};

/// Ranges of positions that the summary names for one stream. Its step names all.
const RANGES_MAX: usize = 4;

/// Problems, how each is repaired, and what that loses. `Display` writes it for an operator.
#[derive(Debug)]
pub struct Plan {
    pub(super) streams: u64,
    /// The only basin or bucket that was checked.
    pub(super) scope: Option<ContainerName>,
    pub(super) has_backup: bool,
    /// Each finding with the effect of its repair, or with the reason why it cannot be repaired.
    pub(super) steps: Vec<(Finding, Result<Effect, String>)>,
    /// The streams whose placeholders stay, by the reason.
    pub(super) notes: BTreeMap<String, Vec<Problem>>,
}

impl Plan {
    /// Whether no problem was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether something is lost or uncertain after the repair.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        self.effects().any(Effect::has_losses)
    }

    /// Whether no problem was found, apart from damaged subscriptions and tokens.
    pub(crate) fn has_intact_streams(&self) -> bool {
        let mut findings = self.steps.iter().map(|(finding, _)| finding);
        findings.all(|finding| finding.damage == Damage::SubscriptionOrToken)
    }

    /// Whether this plan has a possible repair and differs from the `previous` one, so that another round is
    /// worthwhile.
    pub(crate) fn is_progress_after(&self, previous: Option<&Self>) -> bool {
        self.effects().next().is_some()
            && previous.is_none_or(|previous| previous.steps != self.steps)
    }

    /// The names to which this plan moves streams that cannot keep their own.
    pub(crate) fn new_names(&self) -> impl Iterator<Item = &StreamName> {
        self.effects().filter_map(|effect| effect.new_name.as_ref())
    }

    fn effects(&self) -> impl Iterator<Item = &Effect> {
        self.steps
            .iter()
            .filter_map(|(_, effect)| effect.as_ref().ok())
    }

    /// The steps, grouped by what is printed for them, in the order of the first step of each group.
    fn groups(&self) -> Vec<Group<'_>> {
        let mut groups = Vec::new();
        let mut indexes = HashMap::new();
        for (finding, effect) in &self.steps {
            let lines = match effect {
                Ok(effect) => Ok(effect.lines.as_slice()),
                Err(why) => Err(why.as_str()),
            };
            let index = *indexes.entry(lines).or_insert(groups.len());
            match groups.get_mut(index) {
                Some(Group { findings, .. }) => findings.push(finding),
                None => groups.push(Group {
                    findings: vec![finding],
                    lines,
                }),
            }
        }
        groups
    }

    /// Everything but the last line, which counts the problems.
    pub(crate) fn details(&self) -> impl fmt::Display {
        Details(self)
    }
}

/// Steps with the same effect.
struct Group<'a> {
    findings: Vec<&'a Finding>,
    /// What each of them does, or why none is possible.
    lines: Result<&'a [Line], &'a str>,
}

/// The general lines that several groups have, in the order of their numbers, each with the count of its steps.
fn shared_lines<'a>(groups: &[Group<'a>]) -> Vec<(&'a Line, usize)> {
    let mut order = Vec::new();
    let mut uses = HashMap::<&Line, Vec<usize>>::new();
    for group in groups {
        let lines = group.lines.unwrap_or_default().iter();
        for line in lines.filter(|line| line.kind.is_general()) {
            let sizes = uses.entry(line).or_default();
            sizes.push(group.findings.len());
            if sizes.len() == 2 {
                order.push(line);
            }
        }
    }
    order.sort_by_key(|line| line.kind.is_loss());
    let steps = |line: &Line| uses.get(line).into_iter().flatten().sum::<usize>();
    order.into_iter().map(|line| (line, steps(line))).collect()
}

fn labelled(line: &Line) -> String {
    let label = if line.kind.is_loss() {
        "LOST:  "
    } else {
        "repair:"
    };
    format!("{label} {}", line.text)
}

impl Group<'_> {
    /// Writes the problems and their repair. A line that has one of the `numbers` is only referred to.
    fn write(&self, f: &mut fmt::Formatter<'_>, numbers: &HashMap<&Line, usize>) -> fmt::Result {
        for problem in self.findings.iter().flat_map(|finding| &finding.problems) {
            writeln!(f, "{problem}")?;
        }
        if self.findings.len() > 1 {
            writeln!(f, "  For each of these {}:", self.findings.len())?;
        }
        let lines = match self.lines {
            Ok(lines) => lines,
            Err(why) => return writeln!(f, "  stays as it is: {why}"),
        };
        let mut own: Vec<_> = lines
            .iter()
            .filter(|line| !numbers.contains_key(line))
            .collect();
        own.sort_by_key(|line| line.kind.is_loss());
        let mut texts: Vec<_> = own.into_iter().map(labelled).collect();
        let shared: BTreeSet<_> = lines.iter().filter_map(|line| numbers.get(line)).collect();
        if !shared.is_empty() {
            let marks: String = shared.iter().map(|number| format!("[{number}]")).collect();
            match texts.last_mut() {
                Some(last) => *last = format!("{last}; also see {marks}"),
                None => texts.push(format!("see {marks}")),
            }
        }
        texts.iter().try_for_each(|text| writeln!(f, "  {text}"))
    }
}

struct Details<'a>(&'a Plan);

impl fmt::Display for Details<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = self.0;
        let groups = plan.groups();
        let shared = shared_lines(&groups);
        let numbers: HashMap<_, _> = shared.iter().map(|(line, _)| *line).zip(1..).collect();
        for group in &groups {
            group.write(f, &numbers)?;
        }
        if !shared.is_empty() {
            writeln!(f, "\nFor several of these repairs:")?;
        }
        for ((line, steps), number) in shared.iter().zip(1_usize..) {
            writeln!(f, "  [{number}] {} ({steps} repairs)", labelled(line))?;
        }
        for (why, problems) in &plan.notes {
            writeln!(
                f,
                "note: these streams have placeholders for lost records; they stay, because {why}:"
            )?;
            for problem in problems {
                writeln!(f, "  {}", problem.subject())?;
            }
        }
        let mut summary = Summary::default();
        summary.add(plan);
        write!(f, "{summary}")?;
        if plan.has_losses() && !plan.has_backup {
            writeln!(
                f,
                "If you have a backup, run `leat repair --from BACKUP` instead: it puts back what the backup has, with its numbers."
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.details())?;
        write!(f, "Checked {}: ", count(self.streams, "stream"))?;
        if self.is_empty() {
            return writeln!(f, "found no problems.");
        }
        let lossy = self.effects().filter(|effect| effect.has_losses()).count();
        let possible = self.effects().count();
        write!(
            f,
            "{} without loss, {lossy} with loss",
            count((possible - lossy) as u64, "repair")
        )?;
        match self.steps.len() - possible {
            0 => writeln!(f, "."),
            others => writeln!(f, ", {others} not possible."),
        }
    }
}

/// The ranges of positions in each stream, as their starts and ends.
type Positions = BTreeMap<String, BTreeSet<(u64, u64)>>;

/// The streams that need attention after one or more plans, and what the operator must do. It prints nothing if there are none.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    guessed: Positions,
    placeholders: Positions,
    /// The streams whose newest records may be lost.
    shortened: BTreeSet<String>,
    next_steps: BTreeSet<NextStep>,
}

impl Summary {
    pub(crate) fn add(&mut self, plan: &Plan) {
        for (finding, effect) in &plan.steps {
            let (Some(problem), Ok(effect)) = (finding.problems.first(), effect) else {
                continue;
            };
            let add = |positions: &mut Positions, ranges: &[Range<u64>]| {
                for range in ranges {
                    let of_stream = positions.entry(problem.subject()).or_default();
                    of_stream.insert((range.start, range.end));
                }
            };
            add(&mut self.guessed, &effect.guessed);
            add(&mut self.placeholders, &effect.placeholders);
            if effect.next_steps.contains(&NextStep::StopServers) {
                self.shortened.insert(problem.subject());
            }
            self.next_steps.extend(&effect.next_steps);
        }
    }

    /// This summary for the time after the repair.
    pub(crate) fn afterwards(mut self) -> Self {
        self.next_steps.remove(&NextStep::StopServers);
        self
    }
}

fn write_positions(f: &mut fmt::Formatter<'_>, what: &str, positions: &Positions) -> fmt::Result {
    if !positions.is_empty() {
        let streams = count(positions.len() as u64, "stream");
        writeln!(f, "{what} in {streams}:")?;
    }
    for (stream, ranges) in positions {
        let named = ranges.iter().take(RANGES_MAX);
        let mut texts: Vec<_> = named.map(|&(start, end)| records(&(start..end))).collect();
        if ranges.len() > RANGES_MAX {
            texts.push(format!("and {} more ranges", ranges.len() - RANGES_MAX));
        }
        writeln!(f, "  {stream}: {}", texts.join(", "))?;
    }
    Ok(())
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.next_steps.is_empty() {
            return Ok(());
        }
        writeln!(f)?;
        write_positions(f, "Placeholders", &self.placeholders)?;
        write_positions(f, "Guessed positions", &self.guessed)?;
        let ranges = self.placeholders.values().flatten();
        let lost: u64 = ranges.map(|(start, end)| end - start).sum();
        write!(f, "Known to be lost: {}.", count(lost, "record"))?;
        if !self.shortened.is_empty() {
            let streams = count(self.shortened.len() as u64, "stream");
            write!(
                f,
                " The newest records of {streams} may be lost, too, without a trace."
            )?;
        }
        writeln!(f, "\nNext steps:")?;
        for step in &self.next_steps {
            writeln!(f, "  - {}", step.text())?;
        }
        writeln!(f, "  - Make a new backup after the repair.")
    }
}
