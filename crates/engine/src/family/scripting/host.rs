//! Executes the commands that a script calls: engine commands, and the few proxy commands that make sense inside a log
//! entry.

use meridian_command::{
    Access, Args, CURSOR_HASH_BITS, Command, CommandSpec, EngineCommand, Flags, Limit, Protocol,
    ProxyCommand, ReplyError, ReplyWriter, Route, Steps, Wait,
    acl::{Grant, ScriptReport},
    introspect,
    number::parse_i64,
    wire::{ExecutionMode, Head},
};
use meridian_script::{Refused, ScriptHost, charge_run};
use meridian_topology::{Feature, Format, SLOT_COUNT, slot_of};

use super::slots::Slots;
use crate::{
    budget::{Admitted, Meter, cost, tally},
    dispatch::{Handler, answer_locally, handler},
    engine::call::{bounded, exceeds_quota},
    family::{
        generic::memory,
        transactions::{remote, scans},
    },
    keyspace::{DB_COUNT, Reader, Writer},
    legacy::script_prices::{self, work},
};

/// The units of work that the sandbox itself charges for every call.
const PAID_BY_SCRIPT: u64 = 100;
/// The cost of scanning the command table, in units of work.
const INTROSPECTION: u64 = 10_000;
/// The cost of describing all commands, in scans of the table.
const DESCRIPTION_SCANS: usize = 50;
/// Copies of keys longer than this, in bytes, count against the budget.
const LONG_KEY: usize = 1024;
/// Bytes that a trial keeps for a write besides its arguments. They count.
const TRIED_CALL_BYTES: usize = 96;

/// The context in which a script's commands execute.
pub(super) enum ExecutionTarget<'p, 'k> {
    /// In a log entry, on every replica.
    Log(&'p mut Writer<'k>),
    /// As a read outside the log.
    Read(&'p mut Reader<'k>),
}

/// The state through which one run of a script accesses the shard.
pub(super) struct ShardHost<'p, 'k> {
    pub(super) place: ExecutionTarget<'p, 'k>,
    pub(super) slots: Slots,
    /// The ACL permissions of the calling user; `None` if unrestricted.
    pub(super) grant: Option<Grant>,
    /// Whether the script's calls are reported for MONITOR.
    pub(super) is_monitored: bool,
    /// The ACL denials, errors and monitored calls to report to the proxy.
    pub(super) report: ScriptReport,
    /// The error of the last failed call. The script may catch it.
    pub(super) error: Option<ReplyError>,
    /// The current numbered database, which `SELECT` changes.
    pub(super) db_index: u8,
    /// Whether the script may write. Its writes depend on the replies that it gets, so those must be the same on all
    /// replicas.
    pub(super) may_write: bool,
    /// Memory was full when the script started, and it has not written yet, so commands that may need more memory are
    /// rejected.
    pub(super) full: bool,
}

/// Whether a command's reply differs between replicas. A key's access data and memory use depend on the reads that a
/// replica has served and on its history. With [`Feature::ScriptMemoryUsage`], `MEMORY USAGE` in scripts depends on
/// the data alone.
pub(crate) fn is_own(command: EngineCommand, format: Format) -> bool {
    use EngineCommand as C;
    match command {
        C::ObjectIdletime | C::ObjectFreq | C::JsonDebugMemory => true,
        C::MemoryUsage => !format.has(Feature::ScriptMemoryUsage),
        _ => false,
    }
}

/// Whether a command describes the command table, which differs between versions.
fn is_introspection(command: ProxyCommand) -> bool {
    let name = command.spec().name;
    name.starts_with("COMMAND") || name.ends_with("|HELP")
}

/// The most units of work that a description of commands takes. Each byte of a pattern or a name may cost a scan of the table.
fn description_work(args: Args<'_>) -> usize {
    let scans = args.iter().map(<[u8]>::len).sum::<usize>().max(DESCRIPTION_SCANS);
    scans.saturating_mul(INTROSPECTION as usize)
}

impl ScriptHost for ShardHost<'_, '_> {
    fn knows(&mut self, command: Command) -> bool {
        self.format().includes(command.spec().format)
    }

    fn permit(&mut self, command: Command, words: &[&[u8]], name: usize, asked: bool) -> Result<(), Vec<u8>> {
        let Some(grant) = &self.grant else { return Ok(()) };
        let spec = command.spec();
        let allowed = Steps::for_call(words.len());
        let mut steps = allowed;
        let checked = grant.check(command, words, name, &mut steps);
        charge_run(script_prices::paid_steps(self.format(), allowed.0 - steps.0, false) / 3);
        if let Err(denial) = checked {
            if !asked {
                self.report.add(&grant.name, denial.reason, denial.object(spec, words), 1);
            }
            return Err(denial.script_text(&grant.name, spec));
        }
        let Some(option) = spec.pattern_option(words) else { return Ok(()) };
        let mut steps = allowed;
        let reads_all = grant.reads_all_keys(command, words, name, &mut steps);
        charge_run(script_prices::paid_steps(self.format(), allowed.0 - steps.0, true) / 3);
        if reads_all { Ok(()) } else { Err(ReplyError::pattern_denied(option).line().to_vec()) }
    }

    fn execute(
        &mut self,
        command: Command,
        words: &[&[u8]],
        name: usize,
        protocol: Protocol,
        is_reply_used: bool,
        reply: &mut Vec<u8>,
    ) -> Result<u64, Refused> {
        if let ExecutionTarget::Log(writer) = &self.place
            && let Some(reason) = writer.trial_stop()
        {
            return Err(Refused::Error(reason.line().to_vec()));
        }
        // A write in flight has an earlier time, so a script that is told the time must see it.
        let needs_log = || {
            command.spec().is_write()
                || command.spec().flags.contains(Flags::MAY_REPLICATE)
                || matches!(command, Command::Proxy(ProxyCommand::Time | ProxyCommand::Lastsave))
        };
        if self.ends_dry_run(needs_log) {
            return Err(Refused::NotFromScripts);
        }
        let meter = self.meter();
        let has_budget = self.format().has(Feature::Budgets);
        let before = meter.work();
        let work = match command {
            Command::Engine(command) if !has_budget => self.work(command, words),
            _ => 0,
        };
        if self.is_monitored && command.spec().is_monitored() {
            self.report.add_executed(self.db_index, words);
        }
        let args = Args::new(words.get(name..).unwrap_or_default());
        let start = reply.len();
        match command {
            Command::Engine(command) => {
                bounded(meter, command, protocol, reply, |writer| self.engine(command, words, args, writer));
                cost::replied(meter, command, &reply[start..], false);
                if meter.tracer.is_on() {
                    self.trace(command, words, meter.work().saturating_sub(before));
                }
                if let ExecutionTarget::Log(writer) = &mut self.place {
                    writer.end_call(
                        Head { command, protocol, db_index: self.db_index },
                        false,
                        args,
                        &reply[start..],
                    );
                }
            }
            Command::Proxy(command) => {
                if has_budget && is_introspection(command) {
                    meter.note(INTROSPECTION);
                }
                let mut writer =
                    ReplyWriter::bounded(reply, protocol, cost::room(meter, EngineCommand::Eval));
                let answered =
                    self.proxy(command, args, is_reply_used, &mut writer).ok_or(Refused::NotFromScripts)?;
                writer.end(start, answered);
            }
        }
        let failed = reply.get(start) == Some(&b'-');
        // The script could catch an error that it would not get in the log, such as that for a key of another shard.
        if failed && !self.ends_dry_run(|| true) {
            let line = reply[start + 1..].strip_suffix(b"\r\n").unwrap_or_default();
            self.tell_error(None);
            self.error = Some(ReplyError::from_bytes(line.to_vec()));
        }
        match &self.place {
            ExecutionTarget::Log(writer) => writer.reader().called_by_script(command.spec(), failed),
            ExecutionTarget::Read(reader) => reader.called_by_script(command.spec(), failed),
        }
        // The sandbox already charges for every call, about as much as a cheap command's arguments cost, so deduct
        // that.
        Ok(if has_budget { (meter.work() - before).saturating_sub(PAID_BY_SCRIPT) } else { work })
    }
}

impl<'k> ShardHost<'_, 'k> {
    pub(super) fn meter(&self) -> &'k Meter {
        match &self.place {
            ExecutionTarget::Log(writer) => writer.meter(),
            ExecutionTarget::Read(reader) => reader.meter(),
        }
    }

    /// Sends a dry run to the log if it `needs_log`. Returns whether it has.
    #[inline]
    fn ends_dry_run(&self, needs_log: impl FnOnce() -> bool) -> bool {
        let ExecutionTarget::Read(reader) = &self.place else { return false };
        let ends = reader.is_dry_run && needs_log();
        if ends {
            reader.ask_for_log();
        }
        ends
    }

    #[cold]
    fn trace(&self, command: EngineCommand, words: &[&[u8]], work: u64) {
        self.meter().tracer.script_call(command, words, work);
    }

    /// Charges a call before it runs.
    fn admit(&mut self, command: EngineCommand, args: Args<'_>) -> Result<Admitted, ReplyError> {
        let meter = self.meter();
        let db_index = self.db_index;
        // Keyspace events and invalidations hold a copy of the key until the end of the entry.
        if let Some(key) = args.get(0).filter(|key| key.len() > LONG_KEY) {
            meter.hold(key.len())?;
        }
        match &mut self.place {
            ExecutionTarget::Log(writer) if exceeds_quota(writer, command, args.as_slice()) => {
                Err(meter.refuse(Limit::Quota, writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY)))
            }
            ExecutionTarget::Log(writer) => {
                if writer.is_trying() && command.spec().is_write() {
                    // The redo keeps the arguments.
                    let overhead =
                        if meter.format().has(Feature::AtomicStops) { TRIED_CALL_BYTES } else { 0 };
                    meter.hold(args.iter().map(<[u8]>::len).sum::<usize>() + overhead)?;
                }
                writer.select(db_index);
                cost::admit(meter, command, args, true, || writer.reader())
            }
            ExecutionTarget::Read(reader) => {
                reader.select(db_index);
                cost::admit(meter, command, args, true, || reader.again())
            }
        }
    }

    /// Adds the last call's error to the report's error counts, unless it is the error that the client receives
    /// (`answered`).
    pub(super) fn tell_error(&mut self, answered: Option<&ReplyError>) {
        let Some(error) = self.error.take() else { return };
        // Compare by prefix: the client's error may have the location in the script appended.
        if answered.is_none_or(|answered| !answered.line().starts_with(error.line())) {
            self.report.add_errors(error.code(), 1);
        }
    }

    /// The format of the log entry that runs the script, or the newest format outside the log.
    fn format(&self) -> Format {
        match &self.place {
            ExecutionTarget::Log(writer) => writer.format(),
            ExecutionTarget::Read(_) => Format::NEWEST,
        }
    }

    fn work(&mut self, command: EngineCommand, words: &[&[u8]]) -> u64 {
        let format = self.format();
        match &mut self.place {
            ExecutionTarget::Log(writer) => {
                writer.select(self.db_index);
                work(&writer.reader(), command, words, format)
            }
            ExecutionTarget::Read(reader) => {
                reader.select(self.db_index);
                work(reader, command, words, format)
            }
        }
    }

    fn engine(
        &mut self,
        command: EngineCommand,
        words: &[&[u8]],
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let spec = command.spec();
        let format = self.format();
        reply.set_format(format);
        // In the log, even a read-only script must be deterministic, because it determines the budget left for later
        // commands.
        let is_replicated = self.may_write
            || matches!(self.place, ExecutionTarget::Log(_)) && format.has(Feature::DeterministicReadScripts);
        if is_replicated && is_own(command, format) {
            return Err(ReplyError::script_own(spec.name));
        }
        if let Err(error) = self.check_shard(command, words) {
            if let ExecutionTarget::Log(writer) = &mut self.place {
                writer.stop_stray(&error);
            }
            return Err(error);
        }
        if let ExecutionTarget::Log(writer) = &mut self.place {
            writer.check_locks(spec, words)?;
        }
        if let ExecutionTarget::Log(writer) = &self.place
            && !writer.is_following()
            && let Some(error) =
                crate::fence::write_refusal(writer.fence(), writer.format(), command, args.as_slice())
        {
            return Err(error);
        }
        if self.full && spec.flags.contains(Flags::DENYOOM) {
            return Err(match &self.place {
                ExecutionTarget::Log(writer) => writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY),
                _ => ReplyError::OUT_OF_MEMORY,
            });
        }
        let admitted = self.admit(command, args)?;
        // After the first write, let the script finish: a half-applied script is worse than exceeding the memory
        // limit.
        self.full &= !spec.is_write();
        self.note_read(spec, words);
        if let ExecutionTarget::Log(writer) = &mut self.place {
            writer.begin_call();
            let head = Head { command, protocol: reply.protocol(), db_index: self.db_index };
            if writer.has_remote_keys()
                && let Some(answered) = remote::answer(writer, (head, ExecutionMode::default()), args, reply)
            {
                return answered;
            }
        }
        self.meter().run(admitted, || self.dispatch(command, args, reply))
    }

    /// Fails if a call needs another shard.
    fn check_shard(&self, command: EngineCommand, words: &[&[u8]]) -> Result<(), ReplyError> {
        let spec = command.spec();
        if !self.slots.is_all()
            && let Ok(positions) = spec.specified_key_positions(words)
            && let Some(elsewhere) = positions.iter().find(|at| !self.slots.contains(slot_of(words[**at])))
        {
            return Err(ReplyError::script_key_elsewhere(words[*elsewhere]));
        }
        if let Some(elsewhere) = self.key_elsewhere(spec, words) {
            return Err(ReplyError::script_key_elsewhere(elsewhere));
        }
        if self.format().has(Feature::NoPartialViewsInScripts) && self.slots.cut_short(command, words) {
            return Err(ReplyError::script_one_shard(spec.name));
        }
        Ok(())
    }

    /// Calls a command's handler, or the variant of it for scripts.
    fn dispatch(
        &mut self,
        command: EngineCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        if command.spec().route == Route::Cursor {
            return self.scan(command, args, reply);
        }
        if command == EngineCommand::MemoryUsage && self.format().has(Feature::ScriptMemoryUsage) {
            return match &mut self.place {
                ExecutionTarget::Log(writer) => {
                    writer.select(self.db_index);
                    writer.reading(|reader| memory::data_usage(reader, args, reply))
                }
                ExecutionTarget::Read(reader) => memory::data_usage(reader, args, reply),
            };
        }
        self.call(command, args, reply)
    }

    /// Finds a key whose slot the shard has moved away or not yet imported, regardless of the slots that the router
    /// passed to the script.
    fn key_elsewhere<'w>(&self, spec: &CommandSpec, words: &[&'w [u8]]) -> Option<&'w [u8]> {
        let reader;
        let ownership = match &self.place {
            ExecutionTarget::Log(writer) => {
                reader = writer.reader();
                reader.ownership()
            }
            ExecutionTarget::Read(reader) => reader.ownership(),
        };
        let ownership = ownership.filter(|ownership| ownership.lacks_some())?;
        let positions = spec.specified_key_positions(words).ok()?;
        positions.into_iter().map(|at| words[at]).find(|key| ownership.lacks(slot_of(key)))
    }

    /// Records the keys that a command reads, so that client-side caching tracks them as if the client had read them
    /// directly.
    fn note_read(&mut self, spec: &CommandSpec, words: &[&[u8]]) {
        let is_tracked = match &self.place {
            ExecutionTarget::Log(writer) => writer.tells_reads(),
            ExecutionTarget::Read(reader) => reader.tells_reads(),
        };
        if !is_tracked || spec.access != Access::Read {
            return;
        }
        let Ok(positions) = spec.specified_key_positions(words) else { return };
        let keys = positions.into_iter().map(|at| words[at]);
        match &mut self.place {
            ExecutionTarget::Log(writer) => {
                writer.select(self.db_index);
                writer.read_by_script(keys);
            }
            ExecutionTarget::Read(reader) => reader.read_by_script(keys),
        }
    }

    fn call(
        &mut self,
        command: EngineCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        match (&mut self.place, handler(command)) {
            (ExecutionTarget::Log(writer), Handler::Read(read)) => {
                writer.select(self.db_index);
                writer.reading(|reader| read(reader, args, reply))
            }
            (ExecutionTarget::Log(writer), Handler::Write(write) | Handler::ReadOrBlock(_, write)) => {
                writer.select(self.db_index);
                args.iter().for_each(|arg| writer.chain().add_bytes(arg));
                let answered = write(writer, args, reply);
                writer.end_command(command, args, answered.is_ok());
                answered
            }
            // Only the read-only scripts of replayed entries reach this arm.
            (ExecutionTarget::Log(writer), Handler::Local(read)) => {
                writer.select(self.db_index);
                writer.reading(|reader| answer_locally(read, reader, args, reply))
            }
            (ExecutionTarget::Read(reader), Handler::Local(read)) => {
                reader.select(self.db_index);
                answer_locally(read, reader, args, reply)
            }
            (ExecutionTarget::Read(reader), Handler::Read(read) | Handler::ReadOrBlock(read, _)) => {
                reader.select(self.db_index);
                read(reader, args, reply)
            }
            (ExecutionTarget::Read(_), Handler::Write(_)) => Err(ReplyError::SCRIPT_RO_WRITES),
        }
    }

    /// Runs SCAN over this shard's slots only, advancing the cursor from one slot range to the next.
    fn scan(
        &mut self,
        command: EngineCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let cursor: u64 = std::str::from_utf8(&args[0])
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or(ReplyError::INVALID_CURSOR)?;
        if let ExecutionTarget::Log(writer) = &mut self.place
            && writer.transactions().program.as_ref().is_some_and(|program| program.scans_ranges())
        {
            writer.select(self.db_index);
            return scans::answer(writer, cursor, args.from(1), reply);
        }
        let slot = u16::try_from(cursor >> CURSOR_HASH_BITS).unwrap_or(u16::MAX);
        let Some((first, last)) = self.slots.run_from(slot.min(SLOT_COUNT - 1)) else {
            reply.array(2);
            reply.bulk(b"0");
            reply.array(0);
            return Ok(());
        };
        let cursor = if slot < first { u64::from(first) << CURSOR_HASH_BITS } else { cursor };
        let last = last.to_string();
        let cursor = cursor.to_string();
        let mut all = vec![last.as_bytes(), cursor.as_bytes()];
        all.extend(args.from(1).iter());
        self.call(command, Args::new(&all), reply)
    }

    /// Executes a command that the proxy normally answers. Returns `None` for one that needs a client connection.
    fn proxy(
        &mut self,
        command: ProxyCommand,
        args: Args<'_>,
        is_reply_used: bool,
        reply: &mut ReplyWriter<'_>,
    ) -> Option<Result<(), ReplyError>> {
        use ProxyCommand as C;
        let format = self.format();
        reply.set_format(format);
        if matches!(self.place, ExecutionTarget::Read(_))
            && matches!(command, C::Command | C::CommandList | C::CommandInfo | C::CommandDocs)
            && let Err(error) = self.meter().spend(description_work(args))
        {
            return Some(Err(error));
        }
        Some(match command {
            _ if is_introspection(command)
                && format.has(Feature::NoIntrospectionInLog)
                && matches!(self.place, ExecutionTarget::Log(_)) =>
            {
                Err(ReplyError::script_own(command.spec().name))
            }
            C::Ping if args.is_empty() => {
                reply.simple("PONG");
                Ok(())
            }
            C::Ping if args.len() > 1 => Err(ReplyError::wrong_arity(command.spec())),
            C::Ping | C::Echo => {
                reply.bulk(&args[0]);
                Ok(())
            }
            C::Select => self.select(&args[0]).map(|()| reply.ok()),
            C::Publish => self.publish(false, args, is_reply_used, reply),
            C::Spublish => self.publish(true, args, is_reply_used, reply),
            // A script cannot block, and no other replica has its writes before it ends, so the count is 0.
            C::Wait => Wait::of(&args).map(|_| reply.integer(0)),
            C::Waitaof => Wait::on_disk(&args).map(|_| {
                reply.array(2);
                reply.integer(0);
                reply.integer(0);
            }),
            C::Lastsave => {
                reply.integer((self.now_ms() / 1000).cast_signed());
                Ok(())
            }
            C::Time => {
                let now_ms = self.now_ms();
                reply.array(2);
                reply.bulk((now_ms / 1000).to_string().as_bytes());
                reply.bulk((now_ms % 1000 * 1000).to_string().as_bytes());
                Ok(())
            }
            C::Command => introspect::all(args, reply),
            C::CommandCount => introspect::count(args, reply),
            C::CommandList => introspect::list(args, reply),
            C::CommandInfo => introspect::info(args, reply),
            C::CommandDocs => introspect::docs(args, reply),
            C::CommandGetkeys => introspect::keys(args, reply),
            C::CommandGetkeysandflags => introspect::keys_and_flags(args, reply),
            _ if command.spec().name.ends_with("|HELP") => {
                introspect::help(command.spec(), reply);
                Ok(())
            }
            _ => return None,
        })
    }

    /// The real time.
    fn now_ms(&self) -> u64 {
        let time = match &self.place {
            ExecutionTarget::Log(writer) => writer.time(),
            ExecutionTarget::Read(reader) => reader.time(),
        };
        time.real_time.to_real(time.now_ms)
    }

    /// Queues a PUBLISH or SPUBLISH message, which the replica that proposed the entry sends after applying it.
    fn publish(
        &mut self,
        shard: bool,
        args: Args<'_>,
        is_reply_used: bool,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let ExecutionTarget::Log(writer) = &mut self.place else { return Err(ReplyError::SCRIPT_RO_WRITES) };
        writer.meter().hold(args[0].len() + args[1].len() + cost::ELEMENT_BYTES * 4)?;
        if writer.format().has(Feature::MeteredData) {
            writer.meter().note(tally::copying(args[0].len() + args[1].len()) as u64);
        }
        let receivers = if is_reply_used { writer.receivers_of(shard, &args[0])? } else { 0 };
        writer.publish_for_script(shard, &args[0], &args[1]);
        reply.integer(receivers.cast_signed());
        Ok(())
    }

    fn select(&mut self, number: &[u8]) -> Result<(), ReplyError> {
        let number = parse_i64(number).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let number = u8::try_from(number).ok().filter(|number| *number < DB_COUNT);
        self.db_index = number.ok_or(ReplyError::DB_OUT_OF_RANGE)?;
        Ok(())
    }
}
