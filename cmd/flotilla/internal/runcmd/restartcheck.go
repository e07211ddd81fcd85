package runcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/node"
)

// lookupTimeout limits the lookup of a listen address that has changed in the configuration file.
const lookupTimeout = time.Second

// restartCheck tells whether the command line of a running node would still work, with the files as they are now. The
// node itself watches the TLS files that it uses.
type restartCheck struct {
	// commandLine has the flags that were given on the command line.
	commandLine []*pflag.Flag
	// running has the options with which the node has started.
	running node.Options
	// files has the paths of the configuration, key and password files that the node started with.
	files []string
	// binaryPath is the path of the executable, and binaryInfo describes the file that was there at the start.
	binaryPath string
	binaryInfo os.FileInfo
}

// newRestartCheck must be called before the configuration file is applied to the flags.
func newRestartCheck(flags *pflag.FlagSet) *restartCheck {
	r := new(restartCheck)
	flags.Visit(func(f *pflag.Flag) { r.commandLine = append(r.commandLine, f) })
	r.binaryPath, _ = os.Executable()
	r.binaryInfo, _ = os.Stat(r.binaryPath)
	return r
}

// attach sets o.CheckRestart, so that the node runs the check. Empty file names are ignored. There is no check if no
// file is named, or if one of the files is not a regular file: a pipe, for example, can be read only once.
func (r *restartCheck) attach(o *node.Options, files ...string) {
	r.running = *o
	r.files = files
	for _, file := range files {
		if file == "" {
			continue
		}
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
			o.CheckRestart = nil
			return
		}
		o.CheckRestart = r.check
	}
}

// check implements node.Options.CheckRestart.
func (r *restartCheck) check() error {
	g := new(cli.Globals)
	command, load := newStart(g)
	flags := command.Flags()
	cli.AddTLSFlags(flags, &g.Cluster.TLS)
	for _, f := range r.commandLine {
		if flags.Lookup(f.Name) == nil {
			continue
		}
		if err := flags.Set(f.Name, f.Value.String()); err != nil {
			flags.Lookup(f.Name).Changed = true // Set may reject a list's printed form, but the list was valid at the start.
		}
	}
	if config := flags.Lookup("config").Value.String(); config != "" {
		// A new release may know names and values that this one does not.
		if err := applyConfigSkipping(flags, config, r.binaryWasReplaced()); err != nil {
			return withoutSetting(err, config)
		}
	}
	if err := errors.Join(command.ValidateRequiredFlags(), command.ValidateFlagGroups()); err != nil {
		return errors.New(admin.OneLine(err))
	}
	log := logFlags{level: flags.Lookup("log-level").Value.String(), format: flags.Lookup("log-format").Value.String()}
	if _, err := log.logger(io.Discard); err != nil {
		return err
	}
	nextOptions, err := load(slog.New(slog.DiscardHandler))
	if err != nil {
		return r.withoutNewPath(err, flags)
	}
	if err := nextOptions.Validate(); err != nil {
		return err
	}
	return r.checkChanges(nextOptions)
}

// checkChanges checks the options of the next start against those of the running node.
func (r *restartCheck) checkChanges(nextOptions node.Options) error {
	if nextOptions.DataDir != r.running.DataDir && !isSameFile(nextOptions.DataDir, r.running.DataDir) {
		if err := checkHasLog(nextOptions.DataDir); err != nil {
			return err
		}
	} else if nextOptions.Name != r.running.Name {
		return fmt.Errorf("its name cannot change to %q", nextOptions.Name)
	}
	if r.running.TLS.Given() && !nextOptions.TLS.Given() {
		return errors.New("its configuration no longer has the TLS files, which the other nodes require")
	}
	if nextOptions.TLS.Given() && nextOptions.TLS != r.running.TLS {
		if _, err := tlsfiles.Load(tlsfiles.Options{Paths: nextOptions.TLS}); err != nil {
			return withoutTLSPaths(err)
		}
	}
	// A copy of the running options has their resolved addresses, so only changed ones are looked up.
	o := r.running
	o.Listen = nextOptions.Listen
	o.GossipListen = nextOptions.GossipListen
	o.RespListen = nextOptions.RespListen
	o.HTTPListen = nextOptions.HTTPListen
	o.EtcdListen = nextOptions.EtcdListen
	o.TLS = nextOptions.TLS
	o.GossipKey = nextOptions.GossipKey
	o.Insecure = nextOptions.Insecure
	o.Logger = nextOptions.Logger
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	return o.CheckExposure(ctx)
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// checkHasLog checks that a data dir has a log, which holds a node's identity. It does not open the log, because that
// would lock and change it.
func checkHasLog(dataDir string) error {
	if _, err := os.Stat(dataDir); err != nil {
		return withoutPath("--data-dir", err)
	}
	files, err := os.ReadDir(filepath.Join(dataDir, datadir.LogDir, "segments"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return withoutPath("--data-dir", err)
	}
	if !slices.ContainsFunc(files, func(f os.DirEntry) bool { return filepath.Ext(f.Name()) == ".log" }) {
		return errors.New("--data-dir has changed to a directory that holds no node's identity")
	}
	return nil
}

// withoutNewPath removes the path from an error about a key or password file, unless the node started with that path.
func (r *restartCheck) withoutNewPath(err error, flags *pflag.FlagSet) error {
	file, ok := errors.AsType[*textfile.FlagError](err)
	if ok && !slices.Contains(r.files, flags.Lookup(strings.TrimPrefix(file.Flag, "--")).Value.String()) {
		return withoutPath(file.Flag, err)
	}
	return err
}

// withoutTLSPaths removes all paths from an error of tlsfiles.Load, which may name several of them.
func withoutTLSPaths(err error) error {
	if file, ok := errors.AsType[*textfile.FlagError](err); ok {
		return withoutPath(file.Flag, err)
	}
	return withoutPath("--tls-ca, --tls-cert or --tls-key", err)
}

// withoutPath reduces an error about a file to its flag and its errno. The path must not be shown, because an operator
// may have written the secret itself where the name of its file belongs.
func withoutPath(flag string, err error) error {
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return fmt.Errorf("%s: %w", flag, errno)
	}
	return fmt.Errorf("%s: the file is invalid", flag)
}

func (r *restartCheck) binaryWasReplaced() bool {
	current, err := os.Stat(r.binaryPath)
	return err == nil && r.binaryInfo != nil && !os.SameFile(current, r.binaryInfo)
}

// withoutSetting keeps only the line number of an error in a configuration file, because the line may hold a password.
func withoutSetting(err error, config string) error {
	invalid, ok := errors.AsType[*lineError](err)
	if !ok {
		return err
	}
	return fmt.Errorf("line %d of %s is invalid", invalid.line, config)
}
