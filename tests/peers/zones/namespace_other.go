//go:build !linux

package zones

import (
	"errors"
	"os"
)

var errNotLinux = errors.New("only Linux has network namespaces")

// Isolate fails on this system.
func Isolate() error { return errNotLinux }

func inNamespace(*os.File, func() error) error     { return errNotLinux }
func newNamespace(string) (_, _ *os.File, _ error) { return nil, nil, errNotLinux }
func openDevice(string) (*os.File, error)          { return nil, errNotLinux }
