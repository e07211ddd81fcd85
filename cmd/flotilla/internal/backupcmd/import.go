package backupcmd

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// importFlags holds the flags of flotilla import.
type importFlags struct {
	redis  cli.RedisFlags
	temp   string
	dryRun bool
}

func NewImportCommand(g *cli.Globals) *cobra.Command {
	var f importFlags
	command := &cobra.Command{
		Use:   "import SOURCE...",
		Short: "Import a running Redis or Valkey, or its RDB or AOF files",
		Long: `Import a running Redis or Valkey, or its files, into a cluster without keys.

A server is redis://HOST:PORT, or rediss://HOST:PORT for TLS. For a Redis Cluster,
give any of its nodes. The command copies the server as a replica would, and then
applies its writes until "flotilla import finish" has run. The server keeps serving.

Any other SOURCE is an RDB file, an AOF, or the directory or manifest of an AOF. A
file may be gzipped or a pipe, and - is the standard input. For a Redis Cluster,
give one SOURCE for each master, all in one command.

During an import, clients can read from the cluster, but not write to it. If the
command is interrupted, run it again. "flotilla backup abandon import" gives up, and
deletes what was imported.

What cannot be imported is named before any key is written: functions, keys of
modules, and databases above 15. With --dry-run, the command only checks. A server
still has to make a copy of its data for that.`,
		Example: `  flotilla import --dry-run redis://redis.internal:6379
  flotilla import redis://redis.internal:6379
  flotilla import finish redis://redis.internal:6379
  flotilla import shard-1.rdb.gz shard-2.rdb.gz shard-3.rdb.gz
  flotilla import /var/lib/redis/appendonlydir
  redis-cli --rdb - | flotilla import -`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case !slices.ContainsFunc(args, remote.IsURL):
				return f.importFiles(c, g, args)
			case len(args) > 1:
				return cli.Usagef("a server must be the only SOURCE: for a Redis Cluster, give one of its nodes")
			}
			return f.importServer(c, g, args[0])
		},
	}
	f.redis.AddFlags(command)
	command.Flags().StringVar(&f.temp, "temp", "",
		"`DIR` for temporary files, about as large as an RDB file of the source (default: the system's)")
	command.Flags().BoolVar(&f.dryRun, "dry-run", false, "change nothing, and name all that would stop the import")
	command.Flags().Bool("accept-loss", false,
		"import even if the files are incomplete, or the server evicts keys, has no room for its backlog, or loses writes in a failover")
	command.AddCommand(newImportFinishCommand(g))
	return command
}

func (f *importFlags) importServer(c *cobra.Command, g *cli.Globals, url string) error {
	source, err := f.redis.Server(url)
	if err != nil {
		return err
	}
	return runImport(c, g, f.temp, func(im *importer.Import) (string, error) {
		if f.dryRun {
			counts, err := im.CheckLive(c.Context(), source)
			return dryRunText(counts), err
		}
		return "The import has ended, and the cluster is open", im.FromServer(c.Context(), source)
	})
}

func (f *importFlags) importFiles(c *cobra.Command, g *cli.Globals, paths []string) error {
	if redisArgs := f.redis.GivenFlags(c); redisArgs != "" {
		return cli.Usagef("%q is taken for a file, which needs no%s: a server begins with redis://", paths[0], redisArgs)
	}
	if isBareAddress(paths[0]) {
		return cli.Usagef("there is no file %s: for a server, write redis://%[1]s", paths[0])
	}
	files := importer.Files{Paths: paths, Stdin: c.InOrStdin()}
	if slices.Contains(paths, importer.StdinPath) && cli.IsTerminal(files.Stdin) {
		return cli.Usagef("the standard input is a terminal: pipe a file into the command, or name one")
	}
	return runImport(c, g, f.temp, func(im *importer.Import) (string, error) {
		if f.dryRun {
			counts, err := im.CheckFiles(c.Context(), files)
			return dryRunText(counts), err
		}
		began := time.Now()
		counts, err := im.FromFiles(c.Context(), files)
		return importedText(counts, time.Since(began).Round(100*time.Millisecond)), err
	})
}

// isBareAddress reports whether an argument looks like HOST:PORT, and names no file.
func isBareAddress(arg string) bool {
	_, port, _ := net.SplitHostPort(arg) // The port is empty after an error.
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return false
	}
	_, err := os.Stat(arg)
	return err != nil
}

func dryRunText(counts importer.Counts) string {
	text := fmt.Sprintf("The dry run found nothing that would stop the import. Keys to copy: %d", counts.Keys)
	if counts.Commands > 0 {
		text += fmt.Sprintf(". AOF commands to apply after that: %d", counts.Commands)
	}
	if counts.Expired > 0 {
		text += fmt.Sprintf(". Expired keys: %d", counts.Expired)
	}
	return text
}

func importedText(counts importer.Counts, took time.Duration) string {
	if counts.WasAlreadyStored {
		return "This run has stored nothing, because an earlier one had stored all keys of these files. The cluster is open now"
	}
	text := fmt.Sprintf("Imported %v in %v", counts, took)
	if counts.Commands > 0 {
		text = fmt.Sprintf("Imported all files in %v. Keys copied: %d. AOF commands applied after that: %d",
			took, counts.Keys, counts.Commands)
	}
	if counts.Expired > 0 {
		text += fmt.Sprintf(". %d more had expired", counts.Expired)
	}
	return text
}

// listProblems prints each line of a multi-line error, and returns a one-line summary. Other errors are returned
// unchanged.
func listProblems(out io.Writer, err error) error {
	if err == nil || !strings.Contains(err.Error(), "\n") {
		return err
	}
	problems := strings.Split(err.Error(), "\n")
	for _, problem := range problems {
		fmt.Fprintln(out, "-", problem)
	}
	return fmt.Errorf("found the %d problems above", len(problems))
}

// runImport connects to the cluster, calls the function perform, and shows the import's progress. If perform succeeds,
// runImport prints the summary that it returns.
func runImport(c *cobra.Command, g *cli.Globals, temp string, perform func(*importer.Import) (string, error)) error {
	nodes, err := g.Cluster.ConnectNodes()
	if err != nil {
		return err
	}
	defer nodes.Close()
	kv, err := g.Cluster.NewKV(client.Options{Rand: backup.ImportRand(importer.Name)})
	if err != nil {
		return err
	}
	defer kv.Close()
	view := &importView{out: c.OutOrStdout(), progress: c.ErrOrStderr(), bar: cli.NewBar(c.ErrOrStderr())}
	options := importer.Options{Nodes: nodes, Client: kv, TempDir: temp, Log: view.printLine}
	// A flag that the command lacks counts as not set.
	options.AcceptLoss, _ = c.Flags().GetBool("accept-loss")
	options.Rewrite = rewriteChoice(c)
	im := importer.New(options)
	ctx, stop := context.WithCancel(c.Context())
	var display sync.WaitGroup
	display.Go(func() { view.run(ctx, im) })
	summary, err := perform(im)
	stop()
	display.Wait()
	view.bar.Clear()
	if err == nil {
		view.printLine(summary)
	}
	return listProblems(c.ErrOrStderr(), err)
}

// importView shows the progress of an import. On a terminal it redraws one line. Otherwise it prints a line every 10
// seconds.
type importView struct {
	out, progress io.Writer

	// mu guards the writers and the bar.
	mu  sync.Mutex
	bar *cli.Bar

	stage   importer.Stage
	samples rateWindow
}

func (v *importView) printLine(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.bar.Clear()
	fmt.Fprintln(v.out, text)
}

func (v *importView) run(ctx context.Context, im *importer.Import) {
	for loggedAt := time.Now(); tick.Sleep(ctx, stageRedrawEvery) == nil; {
		s, now := im.Status(), time.Now()
		text := v.text(s, now)
		v.mu.Lock()
		switch {
		case text == "":
		case v.bar.Out != nil && s.Stage == importer.Following:
			v.bar.Show([]string{text})
		case v.bar.Out != nil:
			v.bar.Show([]string{cli.BarText(s.Done, s.Total) + " " + text})
		case now.Sub(loggedAt) >= stageLogEvery:
			fmt.Fprintln(v.progress, text)
			loggedAt = now
		}
		v.mu.Unlock()
	}
}

func (v *importView) text(s importer.Status, now time.Time) string {
	if s.Stage != v.stage {
		v.stage = s.Stage
		v.samples = nil
	}
	switch s.Stage {
	case importer.Receiving:
		if s.Done == 0 {
			return "waiting for the source to make a copy"
		}
		return "received " + v.samples.text(now, s.Done, s.Total)
	case importer.Checking:
		return "checked " + v.samples.text(now, s.Done, s.Total)
	case importer.Writing:
		return "written " + v.samples.text(now, s.Done, s.Total)
	case importer.Replaying:
		return "applied " + v.samples.text(now, s.Done, s.Total)
	case importer.Following:
		text := fmt.Sprintf("lag %.1fs, %d commands applied", s.Lag.Seconds(), s.Commands)
		if s.Backlog > 0 {
			text += fmt.Sprintf(", the source's backlog lasts %v", s.Backlog.Round(100*time.Millisecond))
		}
		return text
	}
	return ""
}
