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

// Program stands in for a test where there is none: in TestMain, or in a tool. It has the methods of
// [testing.TB] that the harness calls. A fatal error closes it, and ends the process.
type Program struct {
	testing.TB // nil

	cleanups []func()
	failed   bool
}

// Close runs the cleanups, the last one first.
func (p *Program) Close() {
	cleanups := p.cleanups
	p.cleanups = nil
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
}

// Cleanup adds a function for Close.
func (p *Program) Cleanup(f func()) { p.cleanups = append(p.cleanups, f) }

// TempDir returns a new directory, which Close removes.
func (p *Program) TempDir() string {
	dir, err := os.MkdirTemp("", "flotilla")
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Errorf prints an error.
func (p *Program) Errorf(format string, args ...any) {
	p.failed = true
	p.Logf(format, args...)
}

// Fatalf prints an error, closes the program and exits.
func (p *Program) Fatalf(format string, args ...any) {
	p.Errorf(format, args...)
	p.Close()
	os.Exit(1)
}

func (p *Program) Fatal(args ...any)               { p.Fatalf("%s", fmt.Sprint(args...)) }
func (p *Program) Failed() bool                    { return p.failed }
func (p *Program) Logf(format string, args ...any) { log.Printf(format, args...) }
func (p *Program) Helper()                         {}
func (p *Program) Output() io.Writer               { return io.Discard }
func (p *Program) Context() context.Context        { return context.Background() }
