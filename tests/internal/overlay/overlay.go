// Package overlay makes the go command compile modified versions of files, without touching the work tree.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// EnvVar names the variable that holds the file for -overlay. Tests that build flotilla themselves read it.
const EnvVar = "FLOTILLA_OVERLAY"

// Write stores replacement texts in dir, and returns the file to pass to go's -overlay flag. texts is keyed by the
// absolute paths of the files to replace.
func Write(dir string, texts map[string]string) (string, error) {
	replace := make(map[string]string)
	for path, text := range texts {
		replacementPath := filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(replacementPath, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[path] = replacementPath
	}
	content, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlayPath := filepath.Join(dir, "overlay.json")
	return overlayPath, os.WriteFile(overlayPath, content, 0o644)
}
