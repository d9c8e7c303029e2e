//! The consensus core from outside: the paper's sentences, the rules, random schedules and golden
//! scenarios.

mod checks;
mod damage;
mod disk;
mod lag;
mod members;
mod network;
mod notation;
mod paper;
mod partial_links;
mod random;
mod rules;
mod rules_serving;
mod scenarios;
mod slow_disks;
mod stored;
mod trace;
