// Tight builds and runs the cluster simulation with very low values for the limits in the product's code. Simulated
// clusters are small, and would never reach the real limits, which are in the thousands.
//
//	make soak LIMITS=tight DURATION=10m
//	go run ./tests/sim/tight -for 10m        # same arguments as tests/sim/run
//
// It compiles changed copies of the constants and does not modify the working
// tree.
package main

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// limit names a constant and gives the low value that replaces it.
type limit struct{ dir, name, value string }

var limits = []limit{
	{"raft/multiraft", "nonMembersMax", "1"},

	{"shardctrler/internal/planner", "birthsMax", "1"},
	{"shardctrler/internal/planner", "changesMax", "1"},
	{"shardctrler/internal/topology", "configsMax", "2"},
	{"shardctrler/internal/topology", "configsMin", "1"},
	{"shardctrler/internal/topology", "decisionsMax", "2"},
	{"shardctrler/internal/planner", "incomingMax", "1"},
	{"shardctrler/internal/topology", "MovesPerGroup", "1"},
	{"shardctrler/internal/topology", "MovesAtOnce", "2"},
	{"shardctrler/internal/planner", "preferencesMax", "1"},
	{"shardctrler/internal/planner", "transfersMax", "1"},

	{"shardctrler", "sendsMax", "1"},

	{"shardkv/internal/machine", "decisionsMax", "2"},
	{"shardkv/internal/machine", "dueKeysMax", "3"},
	{"shardkv/internal/machine", "expiredPerIdleEntry", "2"},
	{"shardkv/internal/machine", "frequentExpiriesMin", "1"},
	{"shardkv/internal/machine", "historyBytesMax", "1 << 10"},
	{"shardkv/internal/machine", "historyBytesMin", "64"},
	{"shardkv/internal/machine", "intentsMax", "2"},
	{"shardkv/internal/machine", "leftoverBytesMax", "12"},
	{"shardkv/internal/machine", "sessionEndsAtOnce", "1"},
	{"shardkv/internal/machine", "touchesPerRead", "2"},
	{"shardkv/internal/machine", "pointDeletesMax", "1"},

	{"shardkv/internal/leader", "forgetDecisionsMax", "1"},
	{"shardkv", "hotLoadStart", "1"},
	{"shardkv", "hotKeysKept", "2"},
	{"shardkv/internal/leader", "waitersMax", "2"},
	{"shardkv", "wheelSlots", "4"},

	{"shardkv/internal/reads", "ShortPagesMax", "1"},
	{"shardkv/internal/reads", "ShortScanKeys", "4"},

	{"shardkv/internal/moves", "settledMax", "1"},
	{"shardkv/internal/watches", "PageBytes", "1"},
	{"shardkv/internal/watches", "PieceBytes", "64"},

	{"internal/routing", "abandonedMax", "1"},
	{"internal/routing", "windowMax", "2"},

	{"internal/protocol/limits", "MergedOpsMax", "2"},
	{"internal/protocol/limits", "MergedValuesMax", "2"},
	{"internal/protocol/limits", "MergedBytesMax", "40"},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "tight:", err)
		os.Exit(1)
	}
}

// run builds and runs the simulation with args.
func run(ctx context.Context, args []string, stdout io.Writer) error {
	mod, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return fmt.Errorf("go env GOMOD: %w", err)
	}
	texts, err := tightenedSources(filepath.Dir(strings.TrimSpace(string(mod))))
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "tight-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlayPath, err := overlay.Write(dir, texts)
	if err != nil {
		return err
	}
	binary := filepath.Join(dir, "sim")
	for _, command := range [][]string{
		{"go", "build", "-overlay", overlayPath, "-o", binary, "github.com/flotilla-kv/flotilla/tests/sim/run"},
		append([]string{binary, "-called", "make sim LIMITS=tight"}, args...),
	} {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Stdout = stdout
		cmd.Stderr = os.Stderr
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", strings.Join(command, " "), err)
		}
	}
	return nil
}

// tightenedSources returns the source texts of the packages that declare the limits, keyed by path, with the low
// values filled in. The parameter root is the module's directory.
func tightenedSources(root string) (map[string]string, error) {
	remaining := make(map[limit]bool)
	for _, l := range limits {
		remaining[l] = true
	}
	texts := make(map[string]string)
	for l := range remaining {
		files, err := filepath.Glob(filepath.Join(root, l.dir, "*.go"))
		if err != nil {
			return nil, err
		}
		for _, path := range files {
			if strings.HasSuffix(path, "_test.go") || texts[path] != "" {
				continue
			}
			text, err := tighten(path, l.dir, remaining)
			if err != nil {
				return nil, err
			}
			texts[path] = text
		}
	}
	var errs []error
	for l := range remaining {
		errs = append(errs, fmt.Errorf("there is no constant %s in %s", l.name, l.dir))
	}
	return texts, errors.Join(errs...)
}

// tighten replaces the limits in one file and removes them from remaining.
func tighten(path, dir string, remaining map[limit]bool) (string, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	text, files := string(source), token.NewFileSet()
	parsed, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return "", err
	}
	limitsByName := make(map[string]limit)
	for l := range remaining {
		if l.dir == dir {
			limitsByName[l.name] = l
		}
	}
	// Go backwards, so that an edit does not shift the positions that are still
	// needed.
	for i := len(parsed.Decls) - 1; i >= 0; i-- {
		d, ok := parsed.Decls[i].(*ast.GenDecl)
		if !ok || d.Tok != token.CONST {
			continue
		}
		for j := len(d.Specs) - 1; j >= 0; j-- {
			spec := d.Specs[j].(*ast.ValueSpec)
			l, ok := limitsByName[spec.Names[0].Name]
			if !ok || len(spec.Values) != 1 {
				continue
			}
			from, to := files.Position(spec.Values[0].Pos()).Offset, files.Position(spec.Values[0].End()).Offset
			text = text[:from] + l.value + text[to:]
			delete(remaining, l)
		}
	}
	return text, nil
}
