package unnamed

import (
	"errors"
	"os"
)

// Create returns an empty file on the disk of dir, or of the system's temporary directory if dir is "". Closing the file
// frees it.
func Create(dir string) (*os.File, error) {
	file, err := os.CreateTemp(dir, "flotilla-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// CheckDir returns an error if Create would fail. It lets a command refuse a wrong directory before it changes anything.
func CheckDir(dir string) error {
	file, err := Create(dir)
	if err != nil {
		return err
	}
	return file.Close()
}
