//! What Kafka clients ask: each request becomes internal ones, the same that native requests are, and their answers become its answer.
//!
//! A [`Question`] waits at the home shard until all its parts are answered; then `tell` makes the message of them. Errors known at once
//! (no such topic) keep their place among the others. Order, limits and waits are those of every connection ([`crate::listener`]).

mod configs;
mod metadata;
mod offsets;
mod records;
mod replicas;
mod topics;

use std::collections::VecDeque;
use std::fmt;

use ringfence_engine::io::ConnId;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

use super::Shard;
use super::call::{Asker, Form};
use crate::error::WireError;
use crate::event::Outbox;
use crate::kafka::wire::Field;
use crate::kafka::{self, Addressee, Header, Opened};
use crate::listener::{Incoming, Seq};
use crate::metadata::catalog::Topic;
use crate::native::{Refusal, Request, Response, TopicCreated};

/// Makes the message of the answers, one per part, in order.
type Tell = Box<dyn FnOnce(&Shard, Vec<Response<BufSlice>>) -> Box<dyn Field>>;

/// A Kafka client's request on its way.
pub(super) struct Question {
    asked: Asked,
    answers: Vec<Option<Response<BufSlice>>>,
    left: usize,
    /// Parts that control is not asked yet, and how many it is.
    waiting: VecDeque<(u32, Request<BufSlice>)>,
    asking: usize,
    /// It is among [`Home::turns`](super::home::Home::turns).
    has_turn: bool,
    tell: Tell,
    silence: Option<Silence>,
}

/// About what an item of a request takes while that is in work. On the wire it may be a few bytes.
const ITEM_BYTES: usize = 96;

/// Parts of one request that control has at a time.
const MOST_ASKED: usize = 64;

/// A produce without acks gets no answer; that something was wrong its sender notices by the end of the connection.
#[derive(Debug, Clone, Copy)]
struct Silence {
    /// What is known at once.
    refused: Option<WireError>,
}

impl fmt::Debug for Question {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("Question");
        out.field("asked", &self.asked).field("left", &self.left);
        out.finish_non_exhaustive()
    }
}

/// Where a request came from, and what its answer begins with.
#[derive(Debug, Clone)]
struct Asked {
    conn: ConnId,
    seq: Seq,
    header: Header,
    /// When the client wants to hear what is known then, in monotonic nanoseconds.
    deadline: Option<u64>,
}

impl Asked {
    /// The same with the client's time for it. None at all is how some clients say that they did not choose: then it takes as long as
    /// it takes.
    fn within(self, now: Now, timeout_ms: i32) -> Asked {
        let timeout = u64::try_from(timeout_ms).ok().filter(|timeout| *timeout > 0);
        Asked {
            deadline: timeout.map(|timeout| now.after_ms(timeout)),
            ..self
        }
    }
}

const TOO_LATE: &str = "the request timed out; it may still take effect";

impl Shard {
    /// Takes a whole frame of a Kafka client.
    pub(super) fn on_kafka_frame(&mut self, now: Now, incoming: Incoming, out: &mut Outbox) {
        let Incoming { conn, seq, frame, .. } = incoming;
        let (header, request) = match kafka::open(&frame) {
            Ok(Opened::Request(header, request, items)) => {
                self.listener.charge(conn, seq, items * ITEM_BYTES);
                (header, request)
            }
            Ok(Opened::Newer(answer)) => {
                self.listener.answer(now, conn, seq, answer, &mut out.net);
                return;
            }
            Err(error) => {
                tracing::debug!(%conn, %error, "closing a Kafka connection: unsupported or malformed request");
                self.stats.malformed.add(1);
                self.listener.close(conn, false, &mut out.net);
                return;
            }
        };
        self.stats.kafka_requests.add(1);
        let deadline = None;
        let asked = Asked {
            conn,
            seq,
            header,
            deadline,
        };
        self.on_kafka_request(now, asked, request, &frame, out);
    }

    fn on_kafka_request(
        &mut self,
        now: Now,
        asked: Asked,
        request: kafka::Request,
        frame: &BufSlice,
        out: &mut Outbox,
    ) {
        use kafka::Request as Kafka;
        let is_known = matches!(
            request,
            Kafka::ApiVersions(_)
                | Kafka::Produce(_)
                | Kafka::Fetch(_)
                | Kafka::ListOffsets(_)
                | Kafka::OffsetForLeaderEpoch(_)
                | Kafka::InitProducerId(_)
        );
        if self.is_joining() && !is_known {
            // It would say that there are no topics and no other brokers. The client asks another one.
            self.listener.close(asked.conn, false, &mut out.net);
            return;
        }
        match request {
            Kafka::ApiVersions(_) => {
                let addressee = Addressee::read(frame, asked.header.version).unwrap_or_default();
                self.tell_kafka(now, &asked, &self.kafka_versions(addressee), out);
            }
            Kafka::Produce(request) => self.kafka_produce(now, asked, request, out),
            Kafka::Fetch(request) => self.kafka_fetch(now, asked, request, out),
            Kafka::ListOffsets(request) => self.kafka_list_offsets(now, asked, request, out),
            Kafka::OffsetForLeaderEpoch(request) => self.kafka_epoch_ends(now, asked, request, out),
            Kafka::DeleteRecords(request) => self.kafka_delete_records(now, asked, request, out),
            Kafka::DescribeProducers(request) => self.kafka_producers(now, asked, request, out),
            Kafka::InitProducerId(request) => self.kafka_init_producer(now, asked, &request, out),
            Kafka::Metadata(request) => self.kafka_metadata(now, asked, request, out),
            Kafka::DescribeCluster(request) => self.kafka_describe_cluster(now, &asked, &request, out),
            Kafka::FindCoordinator(request) => self.kafka_find_coordinator(now, asked, request),
            Kafka::CreateTopics(request) => self.kafka_create_topics(now, asked, request, out),
            Kafka::DeleteTopics(request) => self.kafka_delete_topics(now, asked, request, out),
            Kafka::CreatePartitions(request) => self.kafka_create_partitions(now, asked, request, out),
            Kafka::DescribeConfigs(request) => self.kafka_describe_configs(now, &asked, request, out),
            Kafka::IncrementalAlterConfigs(request) => self.kafka_alter_some(now, asked, request, out),
            Kafka::AlterConfigs(request) => self.kafka_alter_all(now, asked, request, out),
            Kafka::ElectLeaders(request) => self.kafka_elect(now, asked, request, out),
            Kafka::AlterPartitionReassignments(request) => self.kafka_reassign(now, asked, request, out),
            Kafka::ListPartitionReassignments(request) => {
                self.kafka_reassignments(now, &asked, &request, out);
            }
            Kafka::AlterReplicaLogDirs(request) => self.kafka_alter_log_dirs(now, &asked, request, out),
            Kafka::DescribeLogDirs(request) => self.kafka_log_dirs(now, asked, request, out),
        }
    }

    /// Answers at once.
    fn tell_kafka(&mut self, now: Now, asked: &Asked, body: &dyn Field, out: &mut Outbox) {
        let answer = kafka::answer(&asked.header, body);
        self.listener
            .answer(now, asked.conn, asked.seq, answer, &mut out.net);
    }

    /// Answers after a pause.
    fn tell_kafka_later(&mut self, now: Now, asked: Asked, body: Box<dyn Field>, pause_ms: i32) {
        let asked = asked.within(now, pause_ms);
        let deadline = asked.deadline;
        let question = self.home.questions.insert(Question {
            asked,
            answers: Vec::new(),
            left: 0,
            waiting: VecDeque::new(),
            asking: 0,
            has_turn: false,
            tell: Box::new(|_, _| body),
            silence: None,
        });
        self.home
            .overdue
            .extend(deadline.map(|deadline| (deadline, question)));
    }

    /// Asks what the answer needs; `tell` puts it together when everything is there.
    fn ask_kafka(
        &mut self,
        now: Now,
        asked: Asked,
        requests: Vec<Request<BufSlice>>,
        tell: Tell,
        out: &mut Outbox,
    ) {
        self.ask_kafka_silently(now, asked, requests, tell, None, out);
    }

    /// Asks control, part by part as it has room for them. It may never answer, and some clients give no time.
    fn ask_kafka_control(
        &mut self,
        now: Now,
        asked: Asked,
        requests: Vec<Request<BufSlice>>,
        tell: Tell,
        out: &mut Outbox,
    ) {
        if requests.is_empty() {
            return self.ask_kafka(now, asked, requests, tell, out);
        }
        let latest = now.after_ms(self.limits.max_request_timeout_ms);
        let deadline = Some(asked.deadline.map_or(latest, |deadline| deadline.min(latest)));
        let waiting: VecDeque<_> = (0u32..).zip(requests).collect();
        let key = self.wait_for_kafka(Asked { deadline, ..asked }, waiting.len(), tell, None);
        if let Some(question) = self.home.questions.get_mut(key) {
            question.waiting = waiting;
            question.has_turn = true;
            self.home.turns.push_back(key);
        }
        self.take_kafka_turns(now, out);
    }

    /// Asks for each item of a request by itself; `tell` gets what came of each, in order.
    fn ask_kafka_each(
        &mut self,
        now: Now,
        asked: Asked,
        wishes: Vec<Wish>,
        tell: impl FnOnce(&Shard, Vec<Outcome>) -> Box<dyn Field> + 'static,
        out: &mut Outbox,
    ) {
        let mut requests = Vec::new();
        let wishes = wishes
            .into_iter()
            .map(|wish| wish.map(|request| request.map(|request| requests.push(request))));
        let wishes: Vec<Result<Option<()>, Refusal>> = wishes.collect();
        let tell = Box::new(move |shard: &Shard, answers: Vec<_>| {
            let mut answers = answers.iter();
            let outcomes = wishes.iter().map(|wish| match wish {
                Ok(Some(())) => outcome(answers.next()),
                Ok(None) => Outcome::default(),
                Err(refusal) => refused(refusal),
            });
            tell(shard, outcomes.collect())
        });
        self.ask_kafka_control(now, asked, requests, tell, out);
    }

    /// As [`Self::ask_kafka`], where there may be no answer.
    fn ask_kafka_silently(
        &mut self,
        now: Now,
        asked: Asked,
        requests: Vec<Request<BufSlice>>,
        tell: Tell,
        silence: Option<Silence>,
        out: &mut Outbox,
    ) {
        if requests.is_empty() {
            let body = tell(self, Vec::new());
            self.tell_kafka(now, &asked, &*body, out);
            return;
        }
        let Asked { conn, seq, .. } = asked;
        let question = self.wait_for_kafka(asked, requests.len(), tell, silence);
        for (part, request) in (0u32..).zip(requests) {
            let form = Form::Kafka { question, part };
            self.ask_part(
                now,
                &Asker { conn, seq, form },
                request,
                WireError::ShuttingDown,
                out,
            );
        }
    }

    /// Asks one thing; a shard that stops refuses it, with an error on which clients look for the right broker.
    fn ask_part(
        &mut self,
        now: Now,
        asker: &Asker,
        request: Request<BufSlice>,
        stops: WireError,
        out: &mut Outbox,
    ) {
        match self.is_stopping() {
            true => self.refuse(now, asker, Refusal::of(stops), out),
            false => self.on_request(now, asker, request, out),
        }
    }

    /// A question that waits for so many answers.
    fn wait_for_kafka(&mut self, asked: Asked, parts: usize, tell: Tell, silence: Option<Silence>) -> u64 {
        let deadline = asked.deadline;
        let question = self.home.questions.insert(Question {
            asked,
            answers: (0..parts).map(|_| None).collect(),
            left: parts,
            waiting: VecDeque::new(),
            asking: 0,
            has_turn: false,
            tell,
            silence,
        });
        self.home
            .overdue
            .extend(deadline.map(|deadline| (deadline, question)));
        question
    }

    /// Takes over a request's deadline: the caller times its partitions out one by one.
    pub(super) fn take_kafka_deadline(&mut self, key: u64) -> Option<u64> {
        let deadline = self.home.questions.get_mut(key)?.asked.deadline.take()?;
        self.home.overdue.remove(&(deadline, key));
        Some(deadline)
    }

    /// Answers what took longer than its client gave it: with what is known, and that the rest timed out.
    pub(super) fn hurry_kafka(&mut self, now: Now, out: &mut Outbox) {
        while let Some((_, key)) = self
            .home
            .overdue
            .first()
            .copied()
            .filter(|(due, _)| *due <= now.mono)
        {
            self.home.overdue.pop_first();
            if let Some(question) = self.home.questions.remove(key) {
                self.finish_kafka(now, question, out);
            }
        }
    }

    /// Asks control for one part of each question in turn, while it has room: nobody waits for all that others want.
    pub(super) fn take_kafka_turns(&mut self, now: Now, out: &mut Outbox) {
        // An answer that comes at once must not do the same.
        if std::mem::replace(&mut self.home.is_turning, true) {
            return;
        }
        while (self.is_stopping() || self.home.has_turn_at_control())
            && let Some(key) = self.home.turns.pop_front()
        {
            let Some(question) = self.home.questions.get_mut(key) else {
                continue;
            };
            question.has_turn = false;
            let Asked { conn, seq, .. } = question.asked;
            if self.listener.peer(conn).is_none() {
                // What it is not asked yet, control need not do.
                self.forget_kafka(key);
                continue;
            }
            let Some((part, request)) = question.waiting.pop_front() else {
                continue;
            };
            question.asking += 1;
            self.queue_kafka(key);
            let form = Form::Kafka { question: key, part };
            self.ask_part(
                now,
                &Asker { conn, seq, form },
                request,
                WireError::NotController,
                out,
            );
        }
        self.home.is_turning = false;
    }

    /// Gives a question another turn, if it has more to ask and may.
    fn queue_kafka(&mut self, key: u64) {
        if let Some(question) = self.home.questions.get_mut(key)
            && !question.has_turn
            && question.asking < MOST_ASKED
            && !question.waiting.is_empty()
        {
            question.has_turn = true;
            self.home.turns.push_back(key);
        }
    }

    /// A part is answered; with the last one the whole is.
    pub(super) fn on_kafka_part(
        &mut self,
        now: Now,
        key: u64,
        part: u32,
        response: Response<BufSlice>,
        out: &mut Outbox,
    ) {
        let Some(question) = self.home.questions.get_mut(key) else {
            return;
        };
        question.answers[part as usize] = Some(response);
        question.left -= 1;
        question.asking = question.asking.saturating_sub(1);
        if question.left > 0 {
            self.queue_kafka(key);
            return self.take_kafka_turns(now, out);
        }
        if let Some(question) = self.home.questions.remove(key) {
            if let Some(deadline) = question.asked.deadline {
                self.home.overdue.remove(&(deadline, key));
            }
            self.finish_kafka(now, question, out);
        }
    }

    fn finish_kafka(&mut self, now: Now, question: Question, out: &mut Outbox) {
        let Asked { conn, seq, .. } = question.asked;
        if question.silence.is_some() {
            // It was refused as a whole.
            self.listener.skip(now, conn, seq, &mut out.net);
            self.listener.close(conn, false, &mut out.net);
            return;
        }
        let late = || Response::Refused(Refusal::because(WireError::RequestTimedOut, TOO_LATE));
        let answers = question.answers.into_iter();
        let answers = answers.map(|answer| answer.unwrap_or_else(late)).collect();
        let body = (question.tell)(self, answers);
        self.tell_kafka(now, &question.asked, &*body, out);
    }

    /// The request gets no answer; what was wrong with it, if anything was.
    pub(super) fn forget_kafka(&mut self, key: u64) -> Option<WireError> {
        let question = self.home.questions.remove(key)?;
        if let Some(deadline) = question.asked.deadline {
            self.home.overdue.remove(&(deadline, key));
        }
        question.silence?.refused
    }

    /// The topic that a client means, by its id where there is one.
    fn kafka_topic_meant(&self, name: &str, id: TopicId) -> Result<&Topic, WireError> {
        let (topic, unknown) = match id == TopicId::default() {
            true => (self.topics.named(name), WireError::UnknownTopicOrPartition),
            false => (self.topics.by_id.get(&id), WireError::UnknownTopicId),
        };
        // It may know nothing yet: then others know.
        let unknown = match self.is_joining() {
            true => WireError::NotLeaderOrFollower,
            false => unknown,
        };
        topic.map(|topic| &**topic).ok_or(unknown)
    }

    /// Whether a client speaks of an epoch that a partition led here never had: it read another one of the same name, which is gone.
    fn is_unheard_of(
        &self,
        at: PartitionId,
        current: Option<LeaderEpoch>,
        epoch: Option<LeaderEpoch>,
    ) -> bool {
        let topic = self.topics.by_id.get(&at.topic);
        let record = topic.and_then(|topic| topic.partitions.get(at.index as usize));
        let latest = record.filter(|record| record.leader == Some(self.node.node.0));
        latest.is_some_and(|record| {
            let is_later = |epoch: LeaderEpoch| epoch.0 > record.leader_epoch;
            // Who knows of a later leader is told that this one does not.
            epoch.is_some_and(is_later) && !current.is_some_and(is_later)
        })
    }

    /// Sorts the partitions of a request out: `wish` makes the internal question of those that are known here, unless all are `refused`.
    fn kafka_places<T, Q>(
        &self,
        refused: Option<WireError>,
        topics: impl Iterator<Item = (String, TopicId, Vec<T>)>,
        index: impl Fn(&T) -> i32,
        mut wish: impl FnMut(PartitionId, T) -> Result<Q, WireError>,
    ) -> (Vec<Places>, Vec<Q>) {
        let mut questions = Vec::new();
        let places = topics.map(|(name, id, partitions)| {
            let topic = refused.map_or_else(|| self.kafka_topic_meant(&name, id), Err);
            let partitions = partitions.into_iter().map(|part| {
                let index = index(&part);
                let asked = topic.and_then(|topic| partition(topic, index)).and_then(|at| {
                    questions.push(wish(at, part)?);
                    Ok(at)
                });
                (index, asked)
            });
            let partitions = partitions.collect();
            Places { name, id, partitions }
        });
        (places.collect(), questions)
    }

    /// Gives each place its answer: `answers` has one for each that was asked about, in order, or none at all when the request was
    /// refused. `error` finds the error in one, `part` and `topic` make the message.
    fn kafka_fill<A, P, T>(
        &self,
        places: Vec<Places>,
        answers: Result<Vec<A>, WireError>,
        error: impl Fn(&A) -> Option<WireError>,
        mut part: impl FnMut(Found<A>) -> P,
        topic: impl Fn(String, TopicId, Vec<P>) -> T,
    ) -> Vec<T> {
        let (mut answers, refused) = match answers {
            Ok(answers) => (answers.into_iter(), WireError::UnknownServerError),
            Err(error) => (Vec::new().into_iter(), error.in_kafka()),
        };
        let mut fill = |(index, at): (i32, Result<PartitionId, WireError>)| {
            let answer = at.and_then(|at| Ok((at, answers.next().ok_or(refused)?)));
            part(match answer {
                Ok((at, answer)) => Found {
                    index,
                    at: Some(at),
                    error: error(&answer).map(|error| self.kafka_error(at, error)),
                    answer: Some(answer),
                },
                Err(error) => Found {
                    index,
                    at: None,
                    error: Some(error),
                    answer: None,
                },
            })
        };
        let topics = places.into_iter();
        topics
            .map(|place| {
                let partitions = place.partitions.into_iter().map(&mut fill).collect();
                topic(place.name, place.id, partitions)
            })
            .collect()
    }

    /// What a client hears of an error with a partition that is there: without a replica of it this node is just the wrong one to ask.
    fn kafka_error(&self, at: PartitionId, error: WireError) -> WireError {
        let topic = self.topics.by_id.get(&at.topic);
        let exists = topic.is_some_and(|topic| (at.index as usize) < topic.partitions.len());
        match error {
            WireError::UnknownTopicOrPartition | WireError::UnknownTopicId if exists => {
                WireError::NotLeaderOrFollower
            }
            // It was asked for by a name that was known.
            WireError::UnknownTopicId => WireError::UnknownTopicOrPartition,
            // Java's consumer knows that word in metadata only.
            WireError::LeaderNotAvailable => WireError::NotLeaderOrFollower,
            error => error.in_kafka(),
        }
    }
}

/// The partition of a number from the wire.
fn partition(topic: &Topic, index: i32) -> Result<PartitionId, WireError> {
    match u32::try_from(index) {
        Ok(index) if (index as usize) < topic.partitions.len() => Ok(PartitionId {
            topic: topic.id,
            index,
        }),
        _ => Err(WireError::UnknownTopicOrPartition),
    }
}

/// The partitions of one topic in a request, each as it is known here, or why it is not.
struct Places {
    name: String,
    id: TopicId,
    partitions: Vec<(i32, Result<PartitionId, WireError>)>,
}

/// What one partition of a request is answered.
struct Found<A> {
    index: i32,
    /// `None` when it is not known here, or the whole request was refused.
    at: Option<PartitionId>,
    /// As a Kafka client hears it.
    error: Option<WireError>,
    /// The internal answer, if it was asked about.
    answer: Option<A>,
}

/// What is asked for one item of a request, or why it is refused at once. `None`: it was only to be checked, and is fine.
type Wish = Result<Option<Request<BufSlice>>, Refusal>;

/// The only answer, or why the request was refused; `take` takes out what it should be.
fn only<T>(
    answers: Vec<Response<BufSlice>>,
    take: impl FnOnce(Response<BufSlice>) -> Option<T>,
) -> Result<T, WireError> {
    match answers.into_iter().next() {
        Some(Response::Refused(refusal)) => Err(refusal.error.unwrap_or(WireError::UnknownServerError)),
        Some(answer) => take(answer).ok_or(WireError::UnknownServerError),
        None => Err(WireError::UnknownServerError),
    }
}

/// Error and message of an answer that says only whether something was done.
/// What came of one item of a request.
#[derive(Default)]
struct Outcome {
    error: i16,
    message: Option<String>,
    /// The topic that was made, or could be.
    made: Option<TopicCreated>,
}

fn outcome(answer: Option<&Response<BufSlice>>) -> Outcome {
    match answer {
        Some(Response::Refused(refusal)) => refused(refusal),
        Some(Response::CreateTopic(made)) => Outcome {
            made: Some(made.clone()),
            ..Outcome::default()
        },
        Some(_) => Outcome::default(),
        None => refused(&Refusal::of(WireError::UnknownServerError)),
    }
}

fn refused(refusal: &Refusal) -> Outcome {
    let (error, message) = told(refusal);
    Outcome {
        error,
        message,
        made: None,
    }
}

/// Error and message of a refusal.
fn told(refusal: &Refusal) -> (i16, Option<String>) {
    let error = refusal.error.unwrap_or(WireError::UnknownServerError);
    (error.in_kafka().code(), Some(refusal.message.clone()))
}

fn code(error: Option<WireError>) -> i16 {
    error.map_or(0, |error| error.in_kafka().code())
}

/// Followers speak the native protocol: only consumers are served, which say -1.
fn refuse_replica(replica: i32) -> Option<WireError> {
    (replica != -1).then_some(WireError::InvalidRequest)
}

/// A number from the wire where less than nothing means nothing.
fn at_least_0(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}

/// Epochs and the like: -1 is none.
fn known<T>(value: i32, make: impl FnOnce(u32) -> T) -> Option<T> {
    u32::try_from(value).ok().map(make)
}

/// The same the other way; what does not fit is none.
fn or_minus_1(value: Option<u32>) -> i32 {
    value.and_then(|value| i32::try_from(value).ok()).unwrap_or(-1)
}

fn epoch_or_minus_1(value: Option<LeaderEpoch>) -> i32 {
    or_minus_1(value.map(|epoch| epoch.0))
}

fn offset_or_minus_1(value: Option<Offset>) -> i64 {
    value.and_then(|value| i64::try_from(value.0).ok()).unwrap_or(-1)
}
