// Package runcmd has the commands that run nodes or work on their files: start, dev, init and config recover.
package runcmd
