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
