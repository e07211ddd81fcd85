package textfile

import (
	"fmt"
	"io"
	"os"
)

// bytesMax is the size limit of [Read]. It is far above any legitimate file.
const bytesMax = 64 << 20

// Read is os.ReadFile for a file that an operator has named. If that is a device or a disk image by mistake, it returns
// an error before the memory is used up.
func Read(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return ReadAll(file, path)
}

// ReadAll is like [Read], for a file that is already open. Its errors use the given name.
func ReadAll(file io.Reader, name string) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(file, bytesMax+1))
	if len(content) > bytesMax {
		return nil, fmt.Errorf("%s has more than %d MiB: is it the right file?", name, bytesMax>>20)
	}
	return content, err
}

// FlagError is an error about the file that a flag names.
type FlagError struct {
	// Flag includes its dashes.
	Flag string
	err  error
}

// FlagErrorf returns a *FlagError. Its text is the flag, directly followed by the formatted text.
func FlagErrorf(flag, format string, args ...any) error {
	return &FlagError{flag, fmt.Errorf(format, args...)}
}

func (e *FlagError) Error() string { return e.Flag + e.err.Error() }
func (e *FlagError) Unwrap() error { return e.err }
