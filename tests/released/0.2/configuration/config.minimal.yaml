# What release 0.2 requires, and no more.
clusters:
  - name: lab
