# For the test of permissions, which needs only a module that can be read.
name: a
version: 1
module: plugin.yaml
