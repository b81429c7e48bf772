"""Four simulators that run the real code in virtual time: memberlist/, controller/, api_ip/ and cluster/.

cluster/ runs whole speakers and the controller. Most tests beside this file take it through exact steps, built from scripts/.
"""
