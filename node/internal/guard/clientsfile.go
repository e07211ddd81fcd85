package guard

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
)

// clientsSaveEvery is how often datadir.ClientsFile is written while clients are active.
const clientsSaveEvery = time.Minute

// LoadClients reads the record of clients from a data dir.
func (g *Guard) LoadClients(dataDir string, logger *slog.Logger) {
	encoded, err := os.ReadFile(filepath.Join(dataDir, datadir.ClientsFile))
	if err == nil {
		err = g.DecodeClients(encoded)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("the record of clients is unreadable and begins anew", "file", datadir.ClientsFile, "error", err)
	}
}

// SaveClients writes the record of clients from time to time, and when ctx ends.
func (g *Guard) SaveClients(ctx context.Context, dataDir string, logger *slog.Logger) {
	path := filepath.Join(dataDir, datadir.ClientsFile)
	newPath := filepath.Join(dataDir, datadir.NewClientsFile)
	for isStopping := false; !isStopping; {
		isStopping = tick.Sleep(ctx, clientsSaveEvery) != nil
		encoded := g.EncodeClients()
		if encoded == nil {
			continue
		}
		err := os.WriteFile(newPath, encoded, 0o600)
		if err == nil {
			err = os.Rename(newPath, path)
		}
		if err != nil {
			logger.Warn("cannot save the record of clients", "error", err)
		}
	}
}
