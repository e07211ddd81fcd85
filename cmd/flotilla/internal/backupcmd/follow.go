package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

// followFlags holds the flags of commands that follow an archive.
type followFlags struct {
	location locationFlags
	temp     string
}

func (f *followFlags) addFlags(c *cobra.Command) {
	f.location.addFlags(c)
	c.Flags().StringVar(&f.temp, "temp", "",
		"`DIR` for temporary files, about as large as the data (default: the system's)")
}

// withFollower calls the function use with a standby.Follower that writes to the cluster in --server. It leaves the
// follower's field Repository unset, which is the location to read from.
func (f *followFlags) withFollower(c *cobra.Command, g *cli.Globals, users repository.UsersChoice, use func(*standby.Follower) error) error {
	nodes, err := g.Cluster.ConnectNodes()
	if err != nil {
		return err
	}
	defer nodes.Close()
	if err := unnamed.CheckDir(f.temp); err != nil {
		return err
	}
	return use(&standby.Follower{Standby: successorOf(&g.Cluster, nodes, users), Credentials: credentialsOf(g), TempDir: f.temp, Logf: linePrinter(c.OutOrStdout()),
		BeginStage: stagePrinter(c.ErrOrStderr())})
}

// linePrinter returns a Printf-like function that appends a newline. It is safe for concurrent use.
func linePrinter(out io.Writer) func(format string, args ...any) {
	out = &LockedWriter{Out: out}
	return func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) }
}

// LockedWriter makes a writer safe for concurrent use.
type LockedWriter struct {
	mu  sync.Mutex // mu serializes the writes.
	Out io.Writer
}

func (w *LockedWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.Out.Write(p)
}

// stagePrinter returns a function that starts to show the progress of one step of a command on out.
func stagePrinter(out io.Writer) func(verb string) (backup.Progress, func()) {
	return func(verb string) (backup.Progress, func()) {
		s := beginStage(out, verb)
		return s.progress, s.end
	}
}

func NewFollowCommand(g *cli.Globals) *cobra.Command {
	var f followFlags
	command := &cobra.Command{
		Use:   "follow LOCATION",
		Short: "Keep a standby cluster equal to the one that archives to a location",
		Long: `Keep a standby equal to the cluster that archives to LOCATION, until the command is
stopped or "flotilla take-over" has run. --server names the standby: a cluster
without keys, with any number of nodes, groups and shards. It serves no clients
until it takes over. "flotilla status" shows how far it is behind.

At the primary, run "flotilla backup archive LOCATION --every 1s". The two clusters
never talk to each other.

If the location or the standby is unavailable, the command says so, waits, and resumes.
If it has been stopped, run it again, on any machine. It reads the archive anew, and
writes only what differs. To abandon a standby, run "flotilla backup abandon" with
the name that "flotilla status" shows.`,
		Example: `  flotilla follow "s3://backups/flotilla?region=eu-1" --server standby-1:7000`,
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			// The key is read only once, because its file may be a pipe.
			location, err := f.location.locationOf(args[0])
			if err != nil {
				return err
			}
			repo, err := repository.Open(c.Context(), location.Name, location.Options)
			if err != nil {
				return standby.WithTakeOverAdvice(err)
			}
			defer repo.Close()
			return f.withFollower(c, g, "" /* users */, func(follower *standby.Follower) error {
				follower.Repository = repo
				follower.Reopen = location.Open
				err := follower.Run(c.Context())
				if errors.Is(err, context.Canceled) && c.Context().Err() != nil {
					return nil // The operator stopped the command.
				}
				if err == nil {
					follower.Logf("The standby has taken over, and serves")
				}
				return err
			})
		},
	}
	f.addFlags(command)
	return command
}
