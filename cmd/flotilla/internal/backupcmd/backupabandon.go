package backupcmd

import (
	"crypto/tls"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

func newBackupAbandonCommand(g *cli.Globals) *cobra.Command {
	var (
		acceptLoss bool
		location   locationFlags
		archive    string
		redis      cli.RedisFlags
	)
	command := &cobra.Command{
		Use:   "abandon NAME",
		Short: "Give up an interrupted restore, an import or a standby, and delete its keys",
		Long: `End a restore that was interrupted, if you do not want to repeat it. What it has written is
deleted, and the cluster serves again, without keys. The cluster's error messages
name the backup. A standby or an import is given up in the same way, but the command
refuses unless it finds another copy of the keys. So give it the same --redis-* flags
as the import, or the standby's --archive and --key-file.

If the restore was interrupted when all keys were there and some could already be used,
nothing is deleted, and the cluster serves them all.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if err := cli.Confirm(c, "The keys that the restore, the import or the follower has written will be deleted."); err != nil {
				return err
			}
			nodes, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer nodes.Close()
			if args[0] == importer.Name && !acceptLoss {
				if err := checkAbandonImport(c, g, nodes, &redis); err != nil {
					return err
				}
			}
			if args[0] == importer.Name {
				return importer.Abandon(c.Context(), nodes)
			}
			if standby.IsStandbyName(args[0]) {
				archiveLocation, err := location.locationOf(archive)
				if err != nil {
					return err
				}
				return standby.AbandonStandby(c.Context(), args[0], nodes, standby.AbandonOptions{Archive: archiveLocation, AcceptLoss: acceptLoss})
			}
			return backup.Abandon(c.Context(), args[0], nodes)
		},
	}
	command.Flags().BoolVar(&acceptLoss, "accept-loss", false, "delete the keys even if they may be the only copy")
	command.Flags().StringVar(&archive, "archive", "", "for a standby, the `LOCATION` of the archive that it follows")
	redis.AddFlags(command)
	cli.AddYesFlag(command)
	location.addFlags(command)
	return cli.AsOrder(g, command, cli.AlwaysWaits)
}

// checkAbandonImport fails if abandoning the import may delete the only copy of its keys.
func checkAbandonImport(c *cobra.Command, g *cli.Globals, nodes backup.Cluster, redis *cli.RedisFlags) error {
	login, err := redis.WithCredentials(remote.Server{TLS: &tls.Config{MinVersion: tls.VersionTLS12}})
	if err != nil {
		return err
	}
	kv, err := g.Cluster.NewKV(client.Options{})
	if err != nil {
		return err
	}
	defer kv.Close()
	return importer.New(importer.Options{Nodes: nodes, Client: kv}).CheckAbandon(c.Context(), login)
}
