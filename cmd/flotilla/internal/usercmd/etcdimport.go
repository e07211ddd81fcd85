package usercmd

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/etcd/snapshot"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

func newEtcdImportCommand(g *cli.Globals) *cobra.Command {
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
		Args: cli.CheckArgs,
	}
	limits.add(command, true /* showDefaults */)
	user := command.Flags().String("user", "", "let the user or certificate with this `NAME` read and write the etcd")
	var bump cli.RevisionBump
	command.Flags().Var(&bump, "bump-revision", "raise the revision by `N`, if clients have seen later ones than the file has")
	acceptLoss := command.Flags().Bool("accept-loss", false, "import member/snap/db even if member/wal has later writes")
	g.AddOutputFlag(command)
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
				path, phrase.Count(file.UnappliedWrites, "write"))
		}
		file.Revision += int64(bump)
		return withEtcdClient(cmd.Context(), g, func(ctx context.Context, c *client.Client) error {
			info, err := file.Load(ctx, virtual.Etcd{Cluster: c, Name: name}, settings)
			if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				err = fmt.Errorf("%w: raise --max-bytes, or see flotilla status if a disk is full", err)
			}
			if err != nil {
				return fmt.Errorf("%s is not imported: %w", path, withoutCode(err))
			}
			created := []EtcdJSON{toEtcdJSON(c, name, info)}
			if g.Output == "json" {
				err = cli.WriteJSON(out, created)
			} else {
				_, err = fmt.Fprintf(out, "imported %s: %s and %s at revision %d\n",
					name, phrase.Count(info.Keys, "key"), phrase.Count(info.Leases, "lease"), info.Revision)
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
