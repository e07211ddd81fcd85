package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/snapshot"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newEtcdImportCommand(g *globals) *cobra.Command {
	var limits etcdLimits
	command := &cobra.Command{
		Use:   "import NAME FILE",
		Short: "Create a virtual etcd from a snapshot of etcd",
		Long: `Create a virtual etcd from the file of "etcdctl snapshot save" (etcd 3.4 to 3.7),
or from the file member/snap/db of an etcd that was shut down cleanly.

Keys keep their revisions, versions and leases. Each lease starts its time to
live anew. The history is not imported: earlier revisions count as compacted.
etcd's users and roles are not imported either.

Clients cannot use the etcd until the import is complete. If the import fails,
the etcd is removed again.`,
		Example: `  etcdctl snapshot save team-a.db
  flotilla etcd import team-a team-a.db`,
		Args: checkArgs,
	}
	limits.add(command, true /* showDefaults */)
	user := command.Flags().String("user", "", "let the user or certificate with this `NAME` read and write the etcd")
	var bump revisionBump
	command.Flags().Var(&bump, "bump-revision", "raise the revision by `N`, if clients have seen later ones than the file has")
	acceptLoss := command.Flags().Bool("accept-loss", false, "import member/snap/db even if member/wal has later writes")
	g.addOutputFlag(command)
	command.RunE = func(cmd *cobra.Command, args []string) error {
		name, path, out, stderr := args[0], args[1], cmd.OutOrStdout(), cmd.ErrOrStderr()
		settings, err := limits.read(cmd)
		if err != nil {
			return err
		}
		if _, err := etcdNames(args[:1]); err != nil {
			return err
		}
		file, err := snapshot.Open(cmd.Context(), path)
		if err != nil {
			return err
		}
		defer file.Close()
		if file.UnappliedWrites > 0 && !*acceptLoss {
			return fmt.Errorf("%s may lack %s that its etcd has logged: start that etcd and use etcdctl snapshot save, or add --accept-loss",
				path, report.CountWithNoun(file.UnappliedWrites, "write"))
		}
		file.Revision += int64(bump)
		return withClientFor(cmd.Context(), g, settings, func(ctx context.Context, c *client.Client) error {
			info, err := file.Load(ctx, virtual.Etcd{Cluster: c, Name: name}, settings)
			if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				err = fmt.Errorf("%w: raise --max-bytes, or see flotilla status if a disk is full", err)
			}
			if err != nil {
				return fmt.Errorf("%s is not imported: %w", path, withoutCode(err))
			}
			created := []etcdJSON{toEtcdJSON(c, name, info)}
			if g.output == "json" {
				err = writeJSON(out, created)
			} else {
				_, err = fmt.Fprintf(out, "imported %s: %s and %s at revision %d\n",
					name, report.CountWithNoun(int(info.Keys), "key"), report.CountWithNoun(int(info.Leases), "lease"), info.Revision)
			}
			if !file.HasChecksum {
				fmt.Fprintf(stderr, "flotilla: warning: %s has no checksum, and lacks the latest writes if its etcd was not shut down cleanly\n", path)
			}
			if file.HasAuth {
				fmt.Fprintln(stderr, "flotilla: warning: etcd's users and roles are not imported: give rights with flotilla user set")
			}
			return errors.Join(err, grantEtcds(ctx, g, stderr, *user, created))
		})
	}
	return command
}

// revisionBump is the value of --bump-revision.
type revisionBump int64

// Set implements pflag.Value.
func (b *revisionBump) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 1 || n > store.IncrementMax {
		return fmt.Errorf("want a number from 1 to %d", int64(store.IncrementMax))
	}
	*b = revisionBump(n)
	return nil
}

// String implements pflag.Value.
func (b *revisionBump) String() string { return strconv.FormatInt(int64(*b), 10) }

// Type implements pflag.Value.
func (*revisionBump) Type() string { return "revisions" }
