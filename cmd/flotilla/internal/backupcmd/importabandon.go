package backupcmd

import (
	"crypto/tls"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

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
	warn := cli.WarnAndConfirm(c, "If the source has lost its data, this deletes the only copy.")
	return importer.New(importer.Options{Nodes: nodes, Client: kv}).CheckAbandon(c.Context(), login, warn)
}
