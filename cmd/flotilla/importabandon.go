package main

import (
	"context"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// checkAbandonImport fails if abandoning the import may delete the only copy of its keys.
func checkAbandonImport(ctx context.Context, g *globals, nodes backup.Cluster) error {
	keys, err := g.newClient(client.Options{})
	if err != nil {
		return err
	}
	defer keys.Close()
	return importer.New(importer.Options{Nodes: nodes, Client: keys}).CheckAbandon(ctx, remote.Server{})
}
