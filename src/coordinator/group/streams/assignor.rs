//! The sticky assignor. The numbers of active tasks of any two members differ by at most one. Within that, a task stays
//! with its member, or else in a process that has its state.

use std::collections::{BTreeSet, HashMap};

use milepost_shard::group::streams::{Role, Task, Tasks};

/// Members that are compared for a new standby.
const SPREAD_MAX: usize = 8;

pub(super) struct Candidate<'a> {
    pub process: &'a str,
    pub previous: &'a Tasks,
    /// Tasks whose state is on its disk.
    pub stored: Vec<Task>,
}

struct Plan {
    tasks: Vec<Tasks>,
    /// For each member: its process, and its position among the members of that one.
    places: Vec<(usize, usize)>,
    /// The members of each process.
    processes: Vec<Vec<usize>>,
    /// Number of tasks, position in the process, member. So processes take turns.
    by_load: BTreeSet<(usize, usize, usize)>,
}

/// A task, with the members that matter for it.
#[derive(Default)]
struct Copies {
    was_active: Option<usize>,
    has_state: Vec<usize>,
    /// The processes that have got it.
    placed: Vec<usize>,
}

/// `subtopologies` has the number of tasks of each, and the standby copies of one. Returns the tasks of each member.
pub(super) fn assign(members: &[Candidate], subtopologies: &[(i32, usize)]) -> Vec<Tasks> {
    if members.is_empty() {
        return Vec::new();
    }
    let mut plan = Plan::new(members);
    let mut all = previous_copies(members, subtopologies);
    let (quota, mut spare) = (all.len() / members.len(), all.len() % members.len());
    // A member that gives tasks away keeps some of each subtopology.
    all.sort_by_key(|(task, _)| task.partition);
    for step in 0..3 {
        for (task, copies) in all.iter_mut().filter(|(_, copies)| copies.placed.is_empty()) {
            let has_room = |member: &usize| plan.tasks[*member].len() < quota + usize::from(spare > 0);
            let member = match step {
                0 => copies.was_active.filter(has_room),
                1 => plan.near_state(copies).find(has_room),
                _ => plan.least_loaded().next(),
            };
            if let Some(member) = member {
                spare -= usize::from(plan.tasks[member].len() == quota);
                plan.place(member, *task, Role::Active, copies);
            }
        }
        all.sort_by_key(|(task, _)| *task);
    }
    let process_count = plan.processes.len();
    let wanted = |task: &Task| process_count.min(1 + subtopologies[task.subtopology].1);
    let quota = all.iter().map(|(task, _)| wanted(task)).sum::<usize>().div_ceil(members.len());
    // The standbys that a member has for a process.
    let mut backed: HashMap<(usize, usize), usize> = HashMap::new();
    for is_sticky in [true, false] {
        for (task, copies) in &mut all {
            while copies.placed.len() < wanted(task) {
                let lacks_it = |member: &usize| !copies.placed.contains(&plan.places[*member].0);
                let member = if is_sticky {
                    plan.near_state(copies).filter(lacks_it).find(|member| plan.tasks[*member].len() < quota)
                } else {
                    // The standbys of a process are spread, so that all can become active when it fails.
                    let candidates = plan.least_loaded().filter(lacks_it).take(SPREAD_MAX);
                    candidates.min_by_key(|of| (plan.tasks[*of].len() >= quota, backed.get(&(copies.placed[0], *of))))
                };
                let Some(member) = member else { break };
                *backed.entry((copies.placed[0], member)).or_default() += 1;
                plan.place(member, *task, Role::Standby, copies);
            }
        }
    }
    plan.tasks
}

fn previous_copies(members: &[Candidate], subtopologies: &[(i32, usize)]) -> Vec<(Task, Copies)> {
    let mut known: HashMap<Task, Copies> = HashMap::new();
    for (member, candidate) in members.iter().enumerate() {
        for (task, role) in candidate.previous {
            let copies = known.entry(*task).or_default();
            copies.was_active = copies.was_active.or((*role == Role::Active).then_some(member));
            copies.has_state.push(member);
        }
    }
    // State that is only on a disk is older.
    for (member, candidate) in members.iter().enumerate() {
        candidate.stored.iter().for_each(|task| known.entry(*task).or_default().has_state.push(member));
    }
    let counts = subtopologies.iter().enumerate();
    let tasks = counts.flat_map(|(subtopology, of)| (0..of.0).map(move |partition| Task { subtopology, partition }));
    tasks.map(|task| (task, known.remove(&task).unwrap_or_default())).collect()
}

impl Plan {
    fn new(members: &[Candidate]) -> Plan {
        let mut numbers = HashMap::new();
        let mut processes: Vec<Vec<usize>> = Vec::new();
        let mut places = Vec::new();
        for (member, candidate) in members.iter().enumerate() {
            let process = *numbers.entry(candidate.process).or_insert(processes.len());
            processes.resize(numbers.len(), Vec::new());
            places.push((process, processes[process].len()));
            processes[process].push(member);
        }
        let by_load = places.iter().enumerate().map(|(member, (_, position))| (0, *position, member)).collect();
        Plan { tasks: vec![Tasks::new(); members.len()], places, processes, by_load }
    }

    /// The members with the state of a task, each followed by the others of its process.
    fn near_state<'a>(&'a self, copies: &'a Copies) -> impl Iterator<Item = usize> {
        copies.has_state.iter().flat_map(|of| [of].into_iter().chain(&self.processes[self.places[*of].0])).copied()
    }

    fn least_loaded(&self) -> impl Iterator<Item = usize> {
        self.by_load.iter().map(|(.., member)| *member)
    }

    fn place(&mut self, member: usize, task: Task, role: Role, copies: &mut Copies) {
        let (process, position) = self.places[member];
        let load = self.tasks[member].len();
        self.by_load.remove(&(load, position, member));
        self.by_load.insert((load + 1, position, member));
        self.tasks[member].insert(task, role);
        copies.placed.push(process);
    }
}
