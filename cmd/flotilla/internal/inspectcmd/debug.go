package inspectcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/debugbundle"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

func NewDebugCommand(g *cli.Globals) *cobra.Command {
	var cpu time.Duration
	command := &cobra.Command{
		Use:   "bundle FILE",
		Short: "Write one archive with all that a bug report needs",
		Long: `Write the status, the events and the settings of the cluster to FILE, with the
metrics, recent log lines and profiles of all nodes that respond. FILE is a
gzipped tar archive, and must not exist. With -, the archive goes to stdout.

The bundle has no values, key names, passwords or private keys. It does have
the names and addresses of nodes and users, and paths of files.

The command needs no quorum. It needs the rights +flotilla|status and
+flotilla|change. To include a node that cannot join, name it in --server.`,
		Example: `  flotilla debug bundle report.tar.gz`,
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if cpu < 0 || cpu > debugbundle.CPUMax {
				return cli.Usagef("--cpu-profile %v: want 0 to %v", cpu, debugbundle.CPUMax)
			}
			var result debugbundle.Result
			err := writeNewFile(args[0], c.OutOrStdout(), func(w io.Writer) (err error) {
				result, err = writeBundle(c.Context(), g, w, cpu)
				return err
			})
			if err != nil {
				return err
			}
			for _, line := range result.Missing {
				fmt.Fprintln(c.ErrOrStderr(), "Missing:", line)
			}
			if args[0] != "-" {
				fmt.Fprintf(c.OutOrStdout(), "Wrote %s. Nodes that answered: %d.\n", args[0], result.Nodes)
			}
			return nil
		},
	}
	command.Flags().DurationVar(&cpu, "cpu-profile", 5*time.Second, "profile the CPU of each node for this long; 0 means not at all")
	return cli.NewParentCommand("debug", "Collect information for a bug report", "Collect information for a bug report.", command)
}

// writeNewFile creates a file that only its owner can read, or writes to stdout if the name is "-". It removes the
// file after an error.
func writeNewFile(name string, stdout io.Writer, write func(io.Writer) error) error {
	if name == "-" {
		if cli.IsTerminal(stdout) {
			return cli.Usagef("stdout is a terminal: redirect it, or name a FILE")
		}
		return write(stdout)
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists: name a new file", name)
	}
	if err != nil {
		return err
	}
	if err := cmp.Or(write(file), file.Close()); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}

func writeBundle(ctx context.Context, g *cli.Globals, w io.Writer, cpu time.Duration) (debugbundle.Result, error) {
	m, mapErr := admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
	conns, err := g.Cluster.ConnectNodes()
	if err != nil {
		return debugbundle.Result{}, err
	}
	defer conns.Close()
	conns.AddMembers(m.GetClusterId(), m.GetNodes()...)
	unjoined, _ := g.Cluster.Servers() // ConnectNodes has validated the servers.
	if mapErr == nil {
		unjoined = slices.DeleteFunc(unjoined, func(server string) bool { return !hasNoCluster(ctx, g.Cluster, server) })
	}
	result, err := debugbundle.Write(ctx, w, debugbundle.Options{Map: m, UnjoinedNodes: unjoined, Conn: conns.Conn, CPU: cpu, Version: cli.VersionLine()})
	if mapErr != nil && err != nil && !admin.IsDenied(err) {
		return result, mapErr // This error says what is wrong with the address.
	}
	return result, err
}

// hasNoCluster reports whether a server is a node that has not joined a cluster.
func hasNoCluster(ctx context.Context, cluster admin.Client, server string) bool {
	cluster.Server = server
	_, err := admin.Call(ctx, &cluster, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
	return refusals.HasNoCluster(err)
}
