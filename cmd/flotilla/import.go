package main

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

func newImportCommand(g *globals) *cobra.Command {
	var (
		redis redisFlags
		temp  string
	)
	command := &cobra.Command{
		Use:   "import SOURCE",
		Short: "Import a running Redis or Valkey, or an RDB file",
		Long: `Import a running Redis or Valkey, or an RDB file, into a cluster without keys.
SOURCE is redis://HOST:PORT, rediss://HOST:PORT for TLS, or the name of a file.
For a Redis Cluster, give any of its nodes.

The command copies a server as a replica would, and then applies its writes until
"flotilla import finish" has run. The server keeps serving. Meanwhile clients can
read from the cluster, but not write to it. If the command breaks off, run it
again: it continues. "flotilla backup abandon import" gives up, and deletes what
was imported.

What cannot be imported is named before any key is written: functions, keys of
modules, and databases above 15.`,
		Example: `  flotilla import redis://redis.internal:6379
  flotilla import finish redis://redis.internal:6379
  flotilla import dump.rdb`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if !remote.IsURL(args[0]) {
				return importFile(c, g, args[0])
			}
			source, err := redis.server(args[0])
			if err != nil {
				return err
			}
			return runImport(c, g, temp, func(im *importer.Import) (string, error) {
				return "The import has ended, and the cluster is open", im.Live(c.Context(), source)
			})
		},
	}
	redis.addFlags(command)
	command.Flags().StringVar(&temp, "temp", "",
		"`DIR` for temporary files, about as large as an RDB file of the source (default: the system's)")
	command.Flags().Bool("accept-loss", false, "import even if the source evicts keys, or has no room for its backlog")
	command.AddCommand(newImportFinishCommand(g))
	return command
}

func importFile(c *cobra.Command, g *globals, path string) error {
	if given := new(redisFlags).given(c); given != "" {
		return usagef("%q is taken for a file, which needs no%s: a server begins with redis://", path, given)
	}
	return runImport(c, g, "", func(im *importer.Import) (string, error) {
		began := time.Now()
		n, err := im.File(c.Context(), path)
		if n.Earlier {
			return "This run has stored nothing, because an earlier import had stored all of its keys. " +
				"The cluster is open now. If that import had another source, the keys of this file are missing", err
		}
		text := fmt.Sprintf("Imported %v in %v", n, time.Since(began).Round(100*time.Millisecond))
		if n.Expired > 0 {
			text += fmt.Sprintf(". %d more had expired", n.Expired)
		}
		return text, err
	})
}

// runImport connects to the cluster, and shows the progress of do. It prints what that returns if it succeeds.
func runImport(c *cobra.Command, g *globals, temp string, do func(*importer.Import) (string, error)) error {
	nodes, err := newClusterNodes(g)
	if err != nil {
		return err
	}
	defer nodes.close()
	keys, err := g.newClient(client.Options{Rand: backup.ImportRand(importer.Name)})
	if err != nil {
		return err
	}
	defer keys.Close()
	view := &importView{notes: c.OutOrStdout(), progress: c.ErrOrStderr(), live: newBar(c.ErrOrStderr())}
	acceptLoss, _ := c.Flags().GetBool("accept-loss") // Both import and import finish have the flag.
	im := importer.New(importer.Options{Nodes: nodes, Client: keys, Temp: temp, Note: view.note, AcceptLoss: acceptLoss})
	ctx, stop := context.WithCancel(c.Context())
	var showing sync.WaitGroup
	showing.Go(func() { view.run(ctx, im) })
	done, err := do(im)
	stop()
	showing.Wait()
	view.live.clear()
	if err == nil {
		view.note(done)
	}
	return err
}

// importView shows how far an import is: on a terminal in a line that changes, elsewhere in a line every 10 seconds.
type importView struct {
	notes, progress io.Writer

	mu   sync.Mutex // guards the writers and live
	live *bar

	stage importer.Stage
	pace  pace
}

func (v *importView) note(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.live.clear()
	fmt.Fprintln(v.notes, text)
}

func (v *importView) run(ctx context.Context, im *importer.Import) {
	for logged := time.Now(); tick.Sleep(ctx, stageEvery) == nil; {
		s, now := im.Status(), time.Now()
		text := v.text(s, now)
		v.mu.Lock()
		switch {
		case text == "":
		case v.live.out != nil && s.Stage == importer.Following:
			v.live.show([]string{text})
		case v.live.out != nil:
			v.live.show([]string{filled(s.Done, s.Total) + " " + text})
		case now.Sub(logged) >= stageLog:
			fmt.Fprintln(v.progress, text)
			logged = now
		}
		v.mu.Unlock()
	}
}

func (v *importView) text(s importer.Status, now time.Time) string {
	if s.Stage != v.stage {
		v.stage, v.pace = s.Stage, nil
	}
	switch s.Stage {
	case importer.Receiving:
		if s.Done == 0 {
			return "waiting for the source to make a copy"
		}
		return "received " + v.pace.text(now, s.Done, s.Total)
	case importer.Checking:
		return "checked " + v.pace.text(now, s.Done, s.Total)
	case importer.Writing:
		return "written " + v.pace.text(now, s.Done, s.Total)
	case importer.Following:
		text := fmt.Sprintf("lag %.1fs, %d commands applied", s.Lag.Seconds(), s.Commands)
		if s.Backlog > 0 {
			text += fmt.Sprintf(", the source's backlog lasts %v", s.Backlog.Round(100*time.Millisecond))
		}
		return text
	}
	return ""
}
