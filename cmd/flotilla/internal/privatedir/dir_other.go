//go:build !unix

package privatedir

import (
	"errors"
	"os"
)

// Check always fails on this system.
func Check(string) error { return errors.ErrUnsupported }

// Lock always fails on this system.
func Lock(string) (*os.File, error) { return nil, errors.ErrUnsupported }

// LockAny always fails on this system.
func LockAny(string) (*os.File, error) { return nil, errors.ErrUnsupported }
