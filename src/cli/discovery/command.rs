//! The verbs of `quorate service`.

use clap::Subcommand;

use crate::cli::{
    Error,
    context::Context,
    discovery::{
        bootstrap::{BootstrapArgs, bootstrap},
        describe::{DescribeArgs, describe},
        instance::{
            DeregisterArgs, ForgetArgs, ReportArgs, StateArgs, deregister, forget, report,
            set_state,
        },
        read::{ListArgs, ResolveArgs, WatchArgs, list, resolve, watch},
        register::{RegisterArgs, register},
        values::State,
    },
};

/// `quorate service`.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// Register an instance; with CMD, keep it registered while CMD runs
    #[command(
        after_help = "Examples:\n  quorate service register web --address 127.0.0.1:9000 --as web-1\n  quorate service deregister web web-1\n  quorate service register web --address 127.0.0.1:9000 --probe http:/readyz -- ./web-server\n\nWith CMD, the instance stays registered while CMD runs, and quorate exits with CMD's exit code;\nuse --error-exit-code to distinguish quorate's own errors. CMD runs as with `quorate lock acquire`:\nit gets quorate's signals, and is stopped if quorate is killed. It gets SIGTERM and Ctrl-C only\nafter the instance has drained, and can read the terminal only with --drain 0s.\n\nWithout CMD, it stays registered until --ttl expires, or until `deregister` if --ttl is not given.\nIf the last instance of a service expires, `quorate status` reports a problem."
    )]
    Register(RegisterArgs),
    /// Remove an instance
    #[command(after_help = "Example:\n  quorate service deregister web web-1")]
    Deregister(DeregisterArgs),
    /// End the problem of a service that has lost its last instance and is no longer needed
    #[command(after_help = "Example:\n  quorate service forget web")]
    Forget(ForgetArgs),
    /// Stop sending new calls to an instance and let it finish the current ones
    #[command(after_help = "Example:\n  quorate service drain web web-1")]
    Drain(StateArgs),
    /// Take an instance out of service until `resume`, even if it registers again
    #[command(after_help = "Example:\n  quorate service maintenance web web-1")]
    Maintenance(StateArgs),
    /// Report the health of an instance that has no probe
    #[command(
        after_help = "Example:\n  quorate service report web web-1 warning --detail 'disk 91% full'"
    )]
    Report(ReportArgs),
    /// End the draining or maintenance of an instance
    #[command(after_help = "Example:\n  quorate service resume web web-1")]
    Resume(StateArgs),
    /// Show the instances of a service
    #[command(
        after_help = "Examples:\n  quorate service resolve web\n  quorate service resolve web --health passing,warning --service-version '2.*' --meta tier=gold"
    )]
    Resolve(ResolveArgs),
    /// Show the health of a service, or all details of one instance
    #[command(
        after_help = "Examples:\n  quorate service describe web\n  quorate service describe web web-1"
    )]
    Describe(DescribeArgs),
    /// List the services that have instances
    #[command(
        after_help = "Examples:\n  quorate service list\n  quorate service list --maintenance"
    )]
    List(ListArgs),
    /// Stream changes to the instances of a service, or of all services
    #[command(after_help = "Example:\n  quorate service watch web")]
    Watch(WatchArgs),
    /// Print the bootstrap file with which a gRPC client calls xds:///NAME
    #[command(
        after_help = "Examples:\n  quorate service xds-bootstrap > xds.json\n  quorate service xds-bootstrap --server quorate.internal:7461 --zone a --client-token-file web.token\n\nThe client finds the file through the variable GRPC_XDS_BOOTSTRAP."
    )]
    XdsBootstrap(BootstrapArgs),
}

impl ServiceCommand {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        match self {
            Self::Register(args) => {
                let code = args.error_exit_code;
                return register(context, args).await.map_err(|error| error.exiting_with(code));
            }
            Self::Deregister(args) => deregister(context, args).await?,
            Self::Forget(args) => forget(context, args).await?,
            Self::Drain(args) => set_state(context, args, State::Draining).await?,
            Self::Maintenance(args) => set_state(context, args, State::Maintenance).await?,
            Self::Report(args) => report(context, args).await?,
            Self::Resume(args) => set_state(context, args, State::Serving).await?,
            Self::Resolve(args) => resolve(context, args).await?,
            Self::Describe(args) => describe(context, args).await?,
            Self::List(args) => list(context, args).await?,
            Self::Watch(args) => watch(context, args).await?,
            Self::XdsBootstrap(args) => bootstrap(context, args).await?,
        }
        Ok(0)
    }
}
