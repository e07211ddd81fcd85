package cluster

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"testing"
)

// Standalone is a [testing.TB] for code that runs outside a test: in TestMain, or in a tool. It implements only the
// methods that the harness calls. A fatal error runs its cleanups, and ends the process.
type Standalone struct {
	// The embedded TB is nil, so all other methods panic.
	testing.TB

	cleanups []func()
	failed   bool
}

// Close runs the cleanups, the last one first.
func (p *Standalone) Close() {
	cleanups := p.cleanups
	p.cleanups = nil
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
}

// Cleanup adds a function for Close.
func (p *Standalone) Cleanup(f func()) { p.cleanups = append(p.cleanups, f) }

// TempDir returns a new directory, which Close removes.
func (p *Standalone) TempDir() string {
	dir, err := os.MkdirTemp("", "flotilla")
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Errorf prints an error.
func (p *Standalone) Errorf(format string, args ...any) {
	p.failed = true
	p.Logf(format, args...)
}

// Fatalf prints an error, runs the cleanups and exits.
func (p *Standalone) Fatalf(format string, args ...any) {
	p.Errorf(format, args...)
	p.Close()
	os.Exit(1)
}

// Skipf is like Fatalf, because there is no test to skip.
func (p *Standalone) Skipf(format string, args ...any) { p.Fatalf(format, args...) }

func (p *Standalone) Fatal(args ...any)               { p.Fatalf("%s", fmt.Sprint(args...)) }
func (p *Standalone) Failed() bool                    { return p.failed }
func (p *Standalone) Logf(format string, args ...any) { log.Printf(format, args...) }
func (p *Standalone) Helper()                         {}
func (p *Standalone) Output() io.Writer               { return io.Discard }
func (p *Standalone) Context() context.Context        { return context.Background() }
