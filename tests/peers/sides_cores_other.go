//go:build !linux

package main

import "errors"

func allowedCores() (cores, error) {
	return nil, errors.New("only Linux can pin processes to cores; use -pin=false")
}
