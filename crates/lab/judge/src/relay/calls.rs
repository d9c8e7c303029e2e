//! Forwards the calls of one program to the nodes.
//!
//! A write runs to its end even if its caller has left, as a packet in a network does. So the history knows its outcome.

use std::{future::ready, io, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tonic::{Request, Response, Status, Streaming};

use super::{addresses::Addresses, batch};
use crate::{
    call::{Actor, CallId, Outcome},
    copies::Program,
    rpc::{self, Answer, Connection, Incoming, Messages, Outgoing},
    run::Run,
    trap::Point,
};
use quorate_proto::status::{is_outcome_unknown, reason, reason_name};

/// Starts the relay of a program, and returns its addresses, separated by commas.
pub(crate) fn start(
    run: &Arc<Run>,
    actor: Actor,
    program: &Arc<Program>,
    nodes: &[String],
) -> io::Result<String> {
    let ports = nodes.iter().map(|_| rpc::bind()).collect::<io::Result<Vec<_>>>()?;
    let own: Vec<String> = ports.iter().map(|(_, address)| address.to_string()).collect();
    let addresses = Arc::new(Addresses(nodes.iter().cloned().zip(own.clone()).collect()));
    for (node, (incoming, _)) in nodes.iter().zip(ports) {
        let port = Port {
            run: Arc::clone(run),
            actor,
            program: Arc::clone(program),
            addresses: Arc::clone(&addresses),
            node: Connection::to(node),
        };
        rpc::serve(incoming, run.over.clone(), move |call| port.clone().serve(call).boxed());
    }
    Ok(own.join(","))
}

/// The part of a relay that leads to one node.
#[derive(Clone)]
struct Port {
    run: Arc<Run>,
    actor: Actor,
    program: Arc<Program>,
    addresses: Arc<Addresses>,
    node: Connection,
}

/// The caller's wait for a call. Dropping it records the end of that wait.
struct Waiting {
    run: Arc<Run>,
    call: CallId,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.run.history().calls[self.call].left = Some(self.run.now());
    }
}

impl Port {
    async fn serve(self, call: Incoming) -> Outgoing {
        self.program.set_connected();
        let path = call.path();
        if path == batch::PATH {
            let exchange = |request: Request<Streaming<Bytes>>| {
                let port = self.clone();
                let forward = move |path, request| port.clone().unary(path, request).boxed();
                ready(Ok(Response::new(batch::exchange(request.into_inner(), forward)))).boxed()
            };
            return call.streaming(exchange).await;
        }
        match rpc::method(&path) {
            Some(method) if !method.is_client_streaming() && !method.is_server_streaming() => {
                call.unary(|request| self.clone().unary(path.clone(), request).boxed()).await
            }
            _ => {
                call.streaming(|request| self.clone().streaming(path.clone(), request).boxed())
                    .await
            }
        }
    }

    fn begin(&self, path: &str) -> Waiting {
        let call = self.run.history().begin(self.run.now(), self.actor, path);
        if self.program.gate.is_cut() {
            self.run.history().end(self.run.now(), call, Outcome::Dropped);
        }
        Waiting { run: Arc::clone(&self.run), call }
    }

    /// Runs `work`, unless the program is cut off.
    async fn unless_cut<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.program.gate.pass(work, || self.run.edit_fault(|fault| fault.has_hit = true)).await
    }

    async fn unary(self, path: String, request: Request<Bytes>) -> Answer {
        let waiting = self.begin(&path);
        let call = waiting.call;
        self.run.history().request(call, request.get_ref().clone());
        let is_write = self.run.history().calls[call].write().is_some();
        let exchange = self.clone().exchange(call, path, request);
        self.unless_cut(async {
            let answer = if is_write {
                tokio::spawn(exchange).await.map_err(|error| Status::internal(error.to_string()))?
            } else {
                exchange.await
            };
            if answer.is_ok() && !self.run.pass(Point::Answer, call).await {
                return Err(dropped());
            }
            self.run.history().calls[call].is_answered = true;
            answer
        })
        .await
    }

    /// Sends a request to the node, once no fault holds it, and records the outcome.
    async fn exchange(self, call: CallId, path: String, request: Request<Bytes>) -> Answer {
        if !self.run.pass(Point::Request, call).await {
            self.run.history().end(self.run.now(), call, Outcome::Dropped);
            return Err(dropped());
        }
        let response =
            self.node.unary(&path, request).await.map_err(|status| self.failed(call, status))?;
        let mut response = response.map(|message| self.responded(call, &path, message));
        self.addresses.in_metadata(response.metadata_mut());
        Ok(response)
    }

    async fn streaming(
        self,
        path: String,
        request: Request<Streaming<Bytes>>,
    ) -> Result<Response<Messages>, Status> {
        let waiting = self.begin(&path);
        let call = waiting.call;
        let run = Arc::clone(&self.run);
        let request = request.map(|messages| {
            // An error means that the caller has left, which also drops the responses.
            let messages = messages.scan((), |(), message| ready(message.ok()));
            messages.inspect(move |message| run.history().request(call, message.clone()))
        });
        let opened = async {
            self.node.streaming(&path, request).await.map_err(|status| self.failed(call, status))
        };
        let mut response = self.unless_cut(opened).await?;
        self.addresses.in_metadata(response.metadata_mut());
        Ok(response.map(|responses| {
            let forward = Forward { port: self, path, waiting, responses };
            let messages = stream::try_unfold(forward, async |mut forward| {
                let port = forward.port.clone();
                Ok(port.unless_cut(forward.next()).await?.map(|message| (message, forward)))
            });
            messages.boxed()
        }))
    }

    fn responded(&self, call: CallId, path: &str, message: Bytes) -> Bytes {
        let message = self.addresses.in_response(path, message);
        self.run.history().response(self.run.now(), call, message.clone());
        message
    }

    fn failed(&self, call: CallId, status: Status) -> Status {
        let outcome = match reason(&status) {
            Some(reason) if !is_outcome_unknown(reason) => {
                Outcome::Refused(reason_name(reason).to_owned())
            }
            _ => Outcome::Unknown,
        };
        self.run.history().end(self.run.now(), call, outcome);
        self.addresses.in_status(status)
    }
}

/// The responses of a stream.
struct Forward {
    port: Port,
    path: String,
    waiting: Waiting,
    responses: Streaming<Bytes>,
}

impl Forward {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let run = &self.port.run;
        let call = self.waiting.call;
        let next = self.responses.message().await;
        let Some(message) =
            next.map_err(|status| self.port.failed(call, rpc::for_proxy(status)))?
        else {
            run.history().end(run.now(), call, Outcome::Ok);
            return Ok(None);
        };
        let message = self.port.responded(call, &self.path, message);
        if !run.pass(Point::Answer, call).await {
            return Err(dropped());
        }
        run.history().calls[call].is_answered = true;
        Ok(Some(message))
    }
}

fn dropped() -> Status {
    Status::unavailable("the connection was lost")
}
