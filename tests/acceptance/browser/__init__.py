"""The admin, forms, the script for clients and the demo's checkout, in Chromium. Some visits also use Firefox."""
