// Package overlay makes the go command compile changed texts instead of files, so
// that the work tree is never touched.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// Environment is the variable with the file for -overlay, for tests that build the product themselves.
const Environment = "FLOTILLA_OVERLAY"

// Write puts texts, by the absolute paths of the files that they stand for, into
// dir, and returns the file for go's -overlay.
func Write(dir string, texts map[string]string) (string, error) {
	replace := make(map[string]string)
	for path, text := range texts {
		at := filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(at, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[path] = at
	}
	content, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	name := filepath.Join(dir, "overlay.json")
	return name, os.WriteFile(name, content, 0o644)
}
