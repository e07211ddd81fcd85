// Package partitioncmd has the command partitions, which operates the services that use client/partition.
package partitioncmd
