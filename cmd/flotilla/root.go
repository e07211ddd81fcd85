package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/datacmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/measurecmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitioncmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/runcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/usercmd"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// These are the exit codes of the binary.
const (
	exitOK = 0
	// exitFailed comes with one line on stderr that says what failed and what to do, except after cli.ErrSilent.
	exitFailed = 1
	// exitUsage means that the command line is invalid. See also exitStatus.
	exitUsage = 2
)

// exitStatus returns the status with which the process ends.
func exitStatus(code int) int {
	if code != exitUsage {
		return code
	}
	return cmp.Or(cli.UsageStatus(), code)
}

// run executes one command line and returns its exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return execute(ctx, newRootCommand(), args, stdin, stdout, stderr)
}

func execute(ctx context.Context, root *cobra.Command, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root.SetArgs(cli.FlagsFirst(root, args))
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	command, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	if errors.Is(err, cli.ErrSilent) {
		return exitFailed
	}
	text, isUsage := cli.CobraUsage(err)
	if isUsage || errors.As(err, new(cli.UsageError)) || errors.As(err, new(admin.FlagError)) {
		text = cmp.Or(cli.AdviseOnCommand(root, args), text)
		fmt.Fprintf(stderr, "flotilla: %s (see %s --help)\n", text, command.CommandPath())
		return exitUsage
	}
	if admin.IsDenied(err) {
		isSet := func(flag string) bool { return root.Flag(flag).Value.String() != "" }
		text += " (" + cli.DeniedAdvice(isSet("tls-cert"), isSet("login") || isSet("login-password-file")) + ")"
	}
	fmt.Fprintf(stderr, "flotilla: %s\n", text)
	return exitFailed
}

// serverDefault is the default of --server: FLOTILLA_SERVER, or the first node of
// a development cluster.
func serverDefault() string {
	if server := os.Getenv("FLOTILLA_SERVER"); server != "" {
		return server
	}
	return "127.0.0.1:7000"
}

func newRootCommand() *cobra.Command { return rootCommandOf(new(cli.Globals)) }

func rootCommandOf(g *cli.Globals) *cobra.Command {
	root := &cobra.Command{
		Use:   "flotilla",
		Short: "A linearizable, horizontally scalable key-value store",
		Long: `Flotilla is a linearizable, horizontally scalable key-value store. Keys are
hashed into shards, and a Raft group replicates each shard on several nodes.

To try it, run "flotilla dev": it runs a whole cluster on this machine. For a
real cluster, run "flotilla start" on each machine and then "flotilla init"
once.`,
		Version:       cli.VersionLine(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.PersistentFlags().StringVar(&g.Cluster.Server, "server", serverDefault(), "gRPC addresses of nodes, `HOST:PORT[,...]`; the first that responds is used (env FLOTILLA_SERVER)")
	cli.AddTLSFlags(root.PersistentFlags(), &g.Cluster.TLS)
	g.Cluster.Login = cli.AddLoginFlags(root.PersistentFlags())
	root.SetFlagErrorFunc(cli.FlagError)
	add := func(id, title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title})
		for _, command := range commands {
			command.GroupID = id
		}
		root.AddCommand(commands...)
	}
	add("run", "Run a cluster:", runcmd.NewDevCommand(g), runcmd.NewStartCommand(g), runcmd.NewInitCommand(g))
	add("data", "Read and write keys:", datacmd.NewDataCommands(g)...)
	add("services", "Operate services that use the cluster:", partitioncmd.NewPartitionsCommand(g))
	add("inspect", "Inspect the cluster:", inspectcmd.NewStatusCommand(g), inspectcmd.NewEventsCommand(g), inspectcmd.NewExplainCommand(g), managecmd.NewPlanCommand(g), inspectcmd.NewSlowCommand(g), inspectcmd.NewTopCommand(g),
		inspectcmd.NewUsageCommand(g), inspectcmd.NewDebugCommand(g))
	add("manage", "Manage and repair the cluster:", managecmd.NewNodeCommand(g), managecmd.NewGroupCommand(g), managecmd.NewShardCommand(g), managecmd.NewMoveCommand(g), managecmd.NewSettingsCommand(g), managecmd.NewConfigCommand(g), backupcmd.NewBackupCommand(g), managecmd.NewUpgradeCommand(g), usercmd.NewEtcdCommand(g))
	add("switch", "Come from Redis, switch to another cluster, or leave:",
		backupcmd.NewImportCommand(g), backupcmd.NewFollowCommand(g), backupcmd.NewFreezeCommand(g), backupcmd.NewTakeOverCommand(g), backupcmd.NewExportCommand())
	add("rights", "Manage users and their rights:", usercmd.NewUserCommand(g), usercmd.NewAccessCommand(g))
	add("measure", "Measure and verify:", measurecmd.NewBenchCommand(g), measurecmd.NewCheckCommand(g), measurecmd.NewVerifyCommand(g))
	root.AddCommand(newVersionCommand(g))
	cli.GuardFlags(root)
	cli.AddSuggestions(root)
	root.SetVersionTemplate("{{.Version}}\n")
	return root
}
