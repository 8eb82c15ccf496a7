"""Tests of finding, copying and replacing the data of services."""
