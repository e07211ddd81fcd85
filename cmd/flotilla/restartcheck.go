package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/node"
)

// lookupTimeout limits the lookup of a listen address that has changed in the configuration file.
const lookupTimeout = time.Second

// restartCheck tells whether the command line of a running node would still work, with the files as they are now. The
// node itself watches the TLS files that it uses.
type restartCheck struct {
	// commandLine has the flags that were given on the command line.
	commandLine []*pflag.Flag
	running     node.Options
	// program is the path of the binary, and programFile is what was there at the start.
	program     string
	programFile os.FileInfo
}

// newRestartCheck must be called before the configuration file is applied to the flags.
func newRestartCheck(flags *pflag.FlagSet) *restartCheck {
	r := new(restartCheck)
	flags.Visit(func(f *pflag.Flag) { r.commandLine = append(r.commandLine, f) })
	r.program, _ = os.Executable()
	r.programFile, _ = os.Stat(r.program)
	return r
}

// attach makes a node run the check. It does not do so if all file names are empty, or if one of the files is not a
// regular file. A pipe, for example, can be read only once.
func (r *restartCheck) attach(o *node.Options, files ...string) {
	r.running = *o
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
	g := new(globals)
	command, load := newStart(g)
	flags := command.Flags()
	addTLSFlags(flags, &g.cluster.TLS)
	for _, f := range r.commandLine {
		if flags.Lookup(f.Name) == nil {
			continue
		}
		if err := flags.Set(f.Name, f.Value.String()); err != nil {
			flags.Lookup(f.Name).Changed = true // Set may reject a list's printed form, but the list was valid at the start.
		}
	}
	if config := flags.Lookup("config").Value.String(); config != "" {
		err := applyConfig(flags, config)
		if errors.As(err, new(usageError)) && r.programWasReplaced() {
			return nil // The new release may know settings that this one does not.
		}
		if err != nil {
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
	next, err := load(slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	insecure, _ := flags.GetBool("insecure")
	return r.checkChanges(next, insecure)
}

// checkChanges checks the options of the next start against those of the running node.
func (r *restartCheck) checkChanges(next node.Options, insecure bool) error {
	if next.Name != r.running.Name && next.DataDir == r.running.DataDir {
		return fmt.Errorf("its name cannot change to %q", next.Name)
	}
	if next.TLS.Given() && next.TLS != r.running.TLS {
		if _, err := tlsfiles.Load(tlsfiles.Options{Paths: next.TLS}); err != nil {
			return err
		}
	}
	// A copy of the running options has their resolved addresses, so only changed ones are looked up.
	o := r.running
	o.Listen = next.Listen
	o.GossipListen = next.GossipListen
	o.RespListen = next.RespListen
	o.HTTPListen = next.HTTPListen
	o.EtcdListen = next.EtcdListen
	o.TLS = next.TLS
	o.GossipKey = next.GossipKey
	o.Logger = next.Logger
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	return checkExposure(ctx, &o, insecure)
}

func (r *restartCheck) programWasReplaced() bool {
	current, err := os.Stat(r.program)
	return err == nil && r.programFile != nil && !os.SameFile(current, r.programFile)
}

// withoutSetting keeps only the line number of an error in a configuration file, because the line may hold a password.
func withoutSetting(err error, config string) error {
	var line int
	if _, scanErr := fmt.Sscanf(strings.TrimPrefix(err.Error(), config), ":%d:", &line); scanErr != nil {
		return err
	}
	return fmt.Errorf("line %d of %s is invalid", line, config)
}
